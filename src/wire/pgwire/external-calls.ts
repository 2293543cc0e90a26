/**
 * Allwrite's own messages that keep a pool from repeating a call to an external service (ADR 80).
 *
 * @module
 */
import { frame } from './messages.ts'

/** The `allwrite.session` report that an agent sends to a pool before the running transaction makes an external call. */
export const externalCallReport = 'effect'

/** The login parameter with which an agent tells a pool that it accepts {@link replayMarkMessage}. */
export const acceptsReplayMarkName = 'allwrite.accepts_replay_mark'

/** Tells an agent that the next request has already been sent on a connection that was lost, so it may have made calls. */
export const replayMarkMessage: Buffer = frame('r', Buffer.alloc(0))
