/**
 * Tracks the problems that the journal process reports, and their effect on this machine's nodes in a multi-machine
 * cluster. A machine without quorum accepts no new sessions, and after a delay it releases the waiting ones. Clients
 * then move to a machine that can commit.
 *
 * A machine cannot distinguish a partition from a leader election, during which no machine can commit and all clients
 * should wait. The delay is therefore longer than an election.
 *
 * @module
 */
import type { ChildMessage } from '../ipc/messages.ts'

/**
 * The delay in ms, counted from the journal's report that etcd is unreachable. That report itself takes a few seconds.
 */
const timeoutMs = 5_000

export interface JournalWatch {
  handleMessage(message: ChildMessage): void
  /** A human-readable description of the problem, or undefined if there is none. */
  readonly trouble: string | undefined
  /** True if etcd is unreachable from this machine, so that commits wait. Other machines may still reach it. */
  readonly isAway: boolean
  /** True if the journal process has started, and has not lost etcd since. */
  readonly isConnected: boolean
  /** True if etcd has been unreachable for so long that waiting clients should try another machine. */
  readonly isGivenUp: boolean
}

export const createJournalWatch = (onChange: () => void, now = () => performance.now()): JournalWatch => {
  let trouble: string | undefined
  let awaySince: number | undefined
  let isReady = false
  return {
    handleMessage(message) {
      if (message.type === 'ready' || message.type === 'fatal') isReady = message.type === 'ready'
      // `ready` clears the problems of the previous process. A process that cannot start reports that separately.
      if (message.type !== 'trouble' && message.type !== 'ready') return
      trouble = message.type === 'ready' ? undefined : (message.text ?? undefined)
      const isAway = message.type === 'trouble' && message.isAway
      awaySince = isAway ? (awaySince ?? now()) : undefined
      onChange()
    },
    get trouble() {
      return trouble
    },
    get isAway() {
      return awaySince !== undefined
    },
    get isConnected() {
      return isReady && awaySince === undefined
    },
    get isGivenUp() {
      return awaySince !== undefined && now() - awaySince > timeoutMs
    },
  }
}
