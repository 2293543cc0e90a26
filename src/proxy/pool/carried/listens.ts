/**
 * Continues a session's LISTEN on a new connection, so that its client receives each notification exactly once (ADR 119). The journal
 * supplies those between the last mark on the old connection and the first one on the new.
 *
 * @module
 */
import { addAbortListener } from 'node:events'
import { quoteIdentifier } from '../../../core/quote.ts'
import { markChannel } from '../../../core/notification-marks.ts'
import { ConnectionLost, type ServerConnection } from '../connections/server-connection.ts'
import { restoreStateError } from '../errors.ts'
import type { SessionContext } from '../context.ts'
import { encodingName } from '../messages/encoding.ts'
import type { PoolKey } from '../connections/connections.ts'
import { isMark, readNotification, type NotificationCursor } from './notification-cursor.ts'
import { run, type Commands } from './state.ts'

/** Implemented in session/session.ts. */
export interface Listener {
  readonly context: SessionContext
  readonly poolKey: PoolKey
  readonly reportedParameters: ReadonlyMap<string, string>
  readonly carried: { readonly cursor: NotificationCursor; readonly listens: Commands }
  onAsynchronous(frame: Buffer): void
}

/** The interval between marks, in ms. It limits how much of the journal a failover reads. */
const markIntervalMs = 5_000
/** How long a LISTEN waits for its first mark, in ms. Until that arrives, the session cannot survive a failure. */
const firstMarkMsMax = 1_000

const listenSql = `LISTEN ${quoteIdentifier(markChannel)}`

const sendMark = async ({ context, poolKey }: Listener): Promise<boolean> =>
  (await context.siblings.call('first', 'markNotifications', poolKey.database).catch(() => []))[0] === true

/** Sends a mark to each database that has a listener without a recent one. Call it periodically. */
export function renewMarks(sessions: Iterable<Listener>, { siblings, routes }: SessionContext): void {
  if (routes.kind !== 'cluster') return
  const nowMs = performance.now()
  const databases = new Set<string>()
  for (const { carried, poolKey } of sessions) {
    if (carried.listens.size === 0 || nowMs < carried.cursor.markedAt + markIntervalMs) continue
    // A session in a transaction receives no mark.
    carried.cursor.markedAt = nowMs
    databases.add(poolKey.database)
  }
  for (const database of databases) siblings.notify('first', 'markNotifications', database)
}

/** Lets the connection receive marks. @throws ConnectionLost; AllwriteError */
export async function listenForMarks(session: Listener, server: ServerConnection): Promise<void> {
  await run(server, listenSql)
  if (session.carried.cursor.mark === undefined) await nextMark(session, AbortSignal.timeout(firstMarkMsMax))
}

/** Sends a mark. Resolves when the session has received one, if it could not be sent, or when the signal aborts. */
export async function nextMark(session: Listener, signal: AbortSignal): Promise<void> {
  const { cursor } = session.carried
  const { promise, resolve } = Promise.withResolvers<void>()
  using _ = addAbortListener(signal, () => resolve())
  cursor.onMark = resolve
  void sendMark(session).then((isSent) => isSent || resolve())
  await promise
  cursor.onMark = undefined
}

/** @throws ConnectionLost; AllwriteError */
export const stopMarks = (server: ServerConnection): Promise<unknown> => run(server, `UN${listenSql}`)

/** Resolves with the connection's first mark, and collects the notifications after it. */
function firstMarkOf(server: ServerConnection, later: Buffer[]): Promise<string> {
  const { promise, resolve, reject } = Promise.withResolvers<string>()
  server.onceClosed(() => reject(new ConnectionLost()))
  server.onNotification = (frame) => {
    const notification = readNotification(frame)
    if (!isMark(notification)) return
    server.onNotification = (next) => later.push(next)
    resolve(notification.payload)
  }
  return promise
}

/** Call it once the node has caught up. @throws ConnectionLost; AllwriteError */
export async function resumeListens(session: Listener, server: ServerConnection): Promise<void> {
  const { carried, context, reportedParameters } = session
  const { cursor, listens } = carried
  if (listens.size === 0) return
  const first = cursor.mark
  const lost = (): Error => restoreStateError('The session may have missed notifications.')
  if (first === undefined) throw lost()
  const later: Buffer[] = []
  const listen = async (): Promise<void> => {
    for (const command of [...listens.values(), listenSql]) await run(server, command)
    if (!(await sendMark(session))) throw lost()
  }
  const [last] = await Promise.all([firstMarkOf(server, later), listen()])
  const range = { first, last, encoding: reportedParameters.get(encodingName) ?? 'UTF8', channels: [...listens.keys()] }
  const [all] = await context.siblings.call('first', 'readNotifications', server.database, range)
  const missed = all && cursor.missed(all, new Set(listens.keys()))
  if (missed === undefined) throw lost()
  for (const frame of missed) session.onAsynchronous(frame)
  cursor.restart(last)
  for (const frame of later) session.onAsynchronous(frame)
  server.onNotification = undefined
}
