/**
 * Keeps a node with wrong data out of service while it is repaired (ADR 85). A quarantined node has no sessions and is
 * not a donor, but it keeps applying the journal.
 *
 * The node is marked for a rebuild for as long as the quarantine lasts. If it restarts meanwhile, it is therefore
 * rebuilt before it serves again.
 *
 * @module
 */
import { markForRebuild, unmarkForRebuild } from './provision.ts'

export interface Quarantine {
  /** Why the node is quarantined, or undefined if it is not. */
  readonly reason: string | undefined
  /** True if the node has caught up and has not failed, whether or not it is quarantined. */
  readonly isRunning: () => boolean
  /** Quarantines the node, or replaces the reason. */
  begin(reason: string): Promise<void>
  /** Returns the node to service, unless it has failed meanwhile. */
  end(): Promise<void>
  /** Restarts a quarantined node, which is then rebuilt. */
  rebuild(): void
}

export interface QuarantineOptions extends Pick<Quarantine, 'isRunning'> {
  readonly nodeDir: string
  readonly suspendDonor: () => Promise<void>
  readonly resumeDonor: () => Promise<void>
  readonly dropSessions: () => void
  readonly rebuild: (reason: string) => void
}

export const createQuarantine = (options: QuarantineOptions): Quarantine => {
  const { nodeDir, isRunning } = options
  let reason: string | undefined
  return {
    get reason() {
      return reason
    },
    isRunning,
    async begin(why) {
      reason = why
      options.dropSessions()
      const suspended = options.suspendDonor()
      markForRebuild(nodeDir, 'diverged', why)
      await suspended
    },
    async end() {
      if (reason === undefined || !isRunning()) return
      // If a machine crash restores the marker, the node is only rebuilt needlessly.
      unmarkForRebuild(nodeDir)
      reason = undefined
      await options.resumeDonor()
    },
    rebuild() {
      if (reason !== undefined) options.rebuild(reason)
    },
  }
}
