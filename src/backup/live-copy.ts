/**
 * Copies a running node's data together with the matching journal state. A backup stores both, and a clone starts from
 * them.
 *
 * The copy is taken in the same way as for a joining node (docs/adr/0011): from the least loaded node, while all nodes
 * keep serving.
 *
 * @module
 */
import { windowDefault } from '../core/certifier.ts'
import { AllwriteError } from '../core/errors.ts'
import { nodeId, nodeName, position as toPosition, type Position } from '../core/ids.ts'
import type { Journal } from '../journal/contract.ts'
import type { Donor, DonorOptions, Peer } from '../node/join/donor.ts'
import { createRetentionPin } from '../node/join/retention-pin.ts'
import { findDonor } from '../node/join/provision.ts'
import { findFirstNeeded } from '../node/order/chunk-tracker.ts'
import type { BackupManifest } from './archive/catalog.ts'

/** The pseudo node ID under which a copy pins the journal entries that it needs. No node uses it. */
const copyReporter = nodeId(0xffff)

/** The maximum number of attempts. A copy can fail because its donor dies or lags too far. */
const attemptsMax = 3
/**
 * A copy must lag less than one certification window behind the certification results that accompany it
 * (node/join/adopt.ts). Its exact position is known only once it is started, so only this fraction of the window is
 * allowed, and the rest is a safety margin.
 */
const behindShareMax = 0.9

export interface LiveCopyOptions extends DonorOptions {
  readonly journal: Journal
  /** If set, the journal entries after this position are included as well. */
  readonly past?: Position | undefined
  readonly nodes: readonly Peer[]
  readonly onProgress: (text: string) => void
  /** Unix time, ms. */
  readonly wallClock: () => number
  readonly signal: AbortSignal
}

export interface CopiedData<Data> {
  readonly data: Data
  /** The donor's position when its data files had been received and the WAL of the backup was being sent. */
  readonly end: Position
}

export interface LiveCopy<Data> extends Pick<BackupManifest, 'from' | 'position' | 'ms' | 'nodes'> {
  readonly node: Donor['node']
  readonly certificationLog: Buffer
  readonly data: Data
}

/**
 * Copies a running node, and passes the result to `use`.
 *
 * @param copyData transfers the donor's data
 * @param use the journal retains the copy's entries until this function has finished
 * @throws AllwriteError unavailable if no node is available to copy from
 */
export const copyLiveNode = async <Data, Result>(
  options: LiveCopyOptions,
  copyData: (donor: Donor) => Promise<CopiedData<Data>>,
  use: (copy: LiveCopy<Data>) => Promise<Result>,
): Promise<Result> => {
  const { journal, signal } = options
  using retentionPin = createRetentionPin(journal, copyReporter)
  await retentionPin.begin(signal)
  for (let attempt = 1; ; attempt++) {
    await using donor = await findDonor({ ...options, node: copyReporter, peers: () => options.nodes })
    if (donor === undefined) {
      throw new AllwriteError('unavailable', 'no node is available to copy from', {
        hint: 'A serving node is required. Check "allwrite status".',
      })
    }
    try {
      return await use(await copyFrom(options, donor, copyData))
    } catch (error) {
      if (attempt === attemptsMax || signal.aborted) throw error
      options.onProgress(`the copy failed, trying again: ${AllwriteError.from(error).message}`)
    }
  }
}

const copyFrom = async <Data>(
  { journal, past, wallClock, signal }: LiveCopyOptions,
  donor: Donor,
  copyData: (donor: Donor) => Promise<CopiedData<Data>>,
): Promise<LiveCopy<Data>> => {
  const begun = await donor.position()
  const { first } = await journal.tail(signal)
  const needed = await findFirstNeeded(journal, { first, applied: begun }, signal)
  // Never include the first entry. A node whose journal has it starts from the cluster's template, which the copy lacks
  // (node/join/provision.ts).
  const from = toPosition(Math.max(2, first, Math.min(needed, (past ?? Infinity) + 1)))
  const { data, end } = await copyData(donor)
  const certificationLog = await donor.readCertificationLog()
  // Read the tail after the certification results, so that they cover nothing beyond it.
  const { last, nodes } = await journal.tail(signal)
  const ms = wallClock()
  if (!(await donor.isEligible())) {
    throw new AllwriteError('unavailable', `${nodeName(donor.node)} became inconsistent or stopped during the copy`)
  }
  if (last - end > windowDefault * behindShareMax) {
    throw new AllwriteError(
      'unavailable',
      `${nodeName(donor.node)} lagged too far behind the journal for its copy to be usable`,
    )
  }
  return {
    node: donor.node,
    from,
    position: last,
    ms,
    nodes: [...nodes].map(([node, { incarnation, number }]) => [node, incarnation, number]),
    certificationLog,
    data,
  }
}
