/**
 * Ensures that a node has data to start from.
 *
 * - An existing data directory is used, unless the node is marked for a rebuild or a machine crash may have corrupted
 *   its data (unsynced.ts).
 * - An empty node in a new cluster starts from the template and replays the whole journal. It needs no peer.
 * - Otherwise, the node copies a live peer. If none is live, it waits for a bounded time, because all nodes start at
 *   once after a full shutdown. Without a peer, it uses the template if the journal is complete, and fails otherwise.
 * - A node copies from another region only if its own has no live peer, and one node of a region at a time (region-lock.ts).
 *
 * @module
 */
import { existsSync, mkdirSync, readFileSync, readdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import { nodeName, type NodeId } from '../../core/ids.ts'
import { topologyOf, type Placement } from '../../core/topology.ts'
import { stopLeftoverServer } from '../../postgres/index.ts'
import { replaceFileSync } from '../../wire/durable-file.ts'
import { hasCopyMarker } from './copy-marker.ts'
import { copyDonor, type CopyOptions } from './copy.ts'
import { connectDonor, certificationLogFile, type Donor, type DonorOptions, type Peer } from './donor.ts'
import { recordRebuild, waitUntilRebuildIsDue, type RebuildWaitOptions } from './rebuild-limiter.ts'
import type { RegionLock } from './region-lock.ts'
import { removeUnsyncedMarker, hasRebootedUnsynced, markUnsynced } from './unsynced.ts'

/** Replaying a journal this short, as in a new cluster, is faster than copying a peer. */
const replayEntriesMax = 256
/** How long a node without data waits for a live peer, in ms. */
const donorWaitMsMax = 120_000
const donorPollMs = 250
/**
 * The number of failed copies after which the start fails. A copy fails if the donor dies or falls too far behind the
 * journal.
 */
const attemptsMax = 3

export interface FindDonorOptions extends DonorOptions {
  /** The joiner. */
  readonly node: NodeId
  /** Returns the current peers, which may change while the joiner waits for a donor. */
  readonly peers: () => readonly Peer[]
}

export interface ProvisionOptions extends CopyOptions, FindDonorOptions, RebuildWaitOptions {
  /**
   * False on a machine that joined the cluster, because a separate initdb would create a different database cluster.
   */
  readonly hasTemplate: boolean
  readonly placement: () => Placement
  readonly regionLock: Pick<RegionLock, 'tryAcquire'>
  readonly log: { info(fields: object, message: string): void; warn(fields: object, message: string): void }
}

const rebuildMark = (nodeDir: string): string => join(nodeDir, 'rebuild')

/**
 * The reason for a rebuild.
 * - `diverged`: the old data is kept for an operator to inspect.
 * - `too_old`: the old data is discarded.
 * - `unsynced`: the old data is discarded. A complete journal is enough to rebuild from, because all nodes may have
 *   lost their data at once.
 */
export type RebuildKind = 'diverged' | 'too_old' | 'unsynced'

/** Marks the node's data as unusable, so that the next start replaces it. */
export const markForRebuild = (nodeDir: string, kind: RebuildKind, why: string): void =>
  replaceFileSync(rebuildMark(nodeDir), `${kind}: ${why}\n`)

export const unmarkForRebuild = (nodeDir: string): void => rmSync(rebuildMark(nodeDir), { force: true })

export const isMarkedForRebuild = (nodeDir: string): boolean => existsSync(rebuildMark(nodeDir))

type NodeFiles = Pick<ProvisionOptions, 'nodeDir' | 'dataDir'>

/** True if the node's next start would use its data directory as it is. */
export const keepsData = ({ nodeDir, dataDir }: NodeFiles): boolean =>
  existsSync(join(dataDir, 'PG_VERSION')) && !isMarkedForRebuild(nodeDir)

/**
 * True if a cluster could continue from this node alone. A copy that its node has not adopted yet must not be written to,
 * because it would use its donor's transaction IDs (RULES 3).
 */
export const hasCompleteData = (node: NodeFiles): boolean => keepsData(node) && !hasCopyMarker(node.dataDir)

/**
 * Prepares the node's data directory, by copying a peer if necessary.
 * @throws AllwriteError unavailable if the node needs a copy and no peer is live
 */
export const provisionData = async (options: ProvisionOptions): Promise<void> => {
  const { dataDir, nodeDir, log } = options
  mkdirSync(nodeDir, { recursive: true })
  const mark = rebuildMark(nodeDir)
  if (hasRebootedUnsynced(nodeDir) && existsSync(dataDir) && !existsSync(mark)) {
    markForRebuild(nodeDir, 'unsynced', 'the machine went down while the server was running without fsync')
  }
  // The rebuild marker above is durable before the new boot ID replaces the old one.
  if (!options.fsync) await markUnsynced(nodeDir)
  if (existsSync(mark)) {
    const why = readFileSync(mark, 'utf8').trim()
    const kind = why.slice(0, why.indexOf(':'))
    log.warn({ why }, 'rebuilding the node')
    if (kind === ('unsynced' satisfies RebuildKind)) await replaceUnsynced(options, why)
    else if (kind === ('diverged' satisfies RebuildKind)) await replaceDiverged(options, why)
    else await replaceData(options, why)
    // The new data is written with fsync from the start.
    if (options.fsync) removeUnsyncedMarker(nodeDir)
  } else if (!existsSync(join(dataDir, 'PG_VERSION'))) await fillEmpty(options)
  rmSync(mark, { force: true })
}

/** Replaces diverged data once the rebuild limiter allows it, and keeps the old directory. */
const replaceDiverged = async (options: ProvisionOptions, why: string): Promise<void> => {
  // The previous agent may have left its server, which must not run unattended during the wait.
  await stopLeftoverServer(options.dataDir)
  await waitUntilRebuildIsDue(options, why.slice(why.indexOf(':') + 1).trim())
  const begun = options.now()
  await replaceData(options, why, true)
  recordRebuild(options.nodeDir, { at: options.wallClock(), copyMs: Math.round(options.now() - begun) })
}

/**
 * Replaces untrusted data. Tries a live peer first, then the template with the complete journal, and otherwise waits
 * for a peer.
 */
const replaceUnsynced = async (options: ProvisionOptions, why: string): Promise<void> => {
  const { dataDir, nodeDir, onProgress } = options
  const { first } = await options.journal.tail(options.signal)
  if (first !== 1 || !options.hasTemplate)
    return replaceData(options, `${why}; the journal begins at position ${first}`)
  await using donor = await findDonor(inOwnRegion(options))
  if (donor !== undefined) return await copyDonor(options, donor)
  onProgress('data was lost when the machine went down; rebuilding from the complete journal')
  await stopLeftoverServer(dataDir)
  rmSync(dataDir, { recursive: true, force: true })
  rmSync(join(nodeDir, certificationLogFile), { force: true })
}

const fillEmpty = async (options: ProvisionOptions): Promise<void> => {
  const { first, last } = await options.journal.tail(options.signal)
  const whole = first === 1 && options.hasTemplate
  if (whole && last <= replayEntriesMax) return
  const why = first === 1 ? 'it has no data' : `it has no data, and the journal begins at position ${first}`
  if (existsSync(options.dataDir) && readdirSync(options.dataDir).length > 0) {
    throw new AllwriteError(
      'configuration',
      `"${options.dataDir}" is not empty and is not a PostgreSQL data directory`,
      {
        hint: 'Empty the directory. The node is then rebuilt from another node.',
      },
    )
  }
  if (!whole) return replaceData(options, why)
  await using donor = await findDonor(inOwnRegion(options))
  if (donor !== undefined) await copyDonor(options, donor)
}

/**
 * Replaces the data directory with a copy of a peer's, whatever it contains.
 * @param keep as for {@link copyDonor}
 */
export const replaceData = async (options: ProvisionOptions, why: string, keep = false): Promise<void> => {
  for (let attempt = 1; ; attempt++) {
    await using donor = await waitForDonor(options, why)
    try {
      return await copyDonor(options, donor, keep)
    } catch (error) {
      if (attempt === attemptsMax || options.signal.aborted) throw error
      options.log.warn({ err: error, donor: nodeName(donor.node) }, 'could not copy the donor')
    }
  }
}

/**
 * Returns the least loaded live peer, because a copy uses the donor's disk and CPU and slows its clients. Peers are
 * ranked by running copies, then by clients. Ties go to the next node number after this one, so that several joiners
 * choose different donors.
 */
export const findDonor = async (options: FindDonorOptions): Promise<Donor | undefined> => {
  const { node, peers } = options
  const distance = (peer: NodeId): number => (peer > node ? peer : peer + 0x1_0000) - node
  const connected = await Promise.all(peers().map((peer) => connectDonor(peer, options)))
  const ranked: { donor: Donor; rank: readonly number[] }[] = []
  for (const donor of connected) {
    if (donor === undefined) continue
    // A peer that has died since connecting ranks last. If it is chosen anyway, the copy fails.
    const { copies, clients } = await donor.load().catch(() => ({ copies: Infinity, clients: Infinity }))
    ranked.push({ donor, rank: [copies, clients, distance(donor.node)] })
  }
  ranked.sort((a, b) => compareRanks(a.rank, b.rank))
  const [best, ...others] = ranked
  for (const { donor } of others) await donor[Symbol.asyncDispose]()
  return best?.donor
}

const compareRanks = (a: readonly number[], b: readonly number[]): number => {
  const at = a.findIndex((value, i) => value !== b[i])
  return at < 0 || (a[at] ?? 0) < (b[at] ?? 0) ? -1 : 1
}

const inOwnRegion = (options: ProvisionOptions): FindDonorOptions => ({
  ...options,
  peers: () => options.peers().filter(({ node }) => topologyOf(options.placement()).isNear(node)),
})

/** Returns 'wait' if another node of this region is being copied from outside, and will be a donor afterwards. */
const findNearestDonor = async (options: ProvisionOptions): Promise<Donor | 'wait' | undefined> => {
  const near = await findDonor(inOwnRegion(options))
  const { isNear } = topologyOf(options.placement())
  const outside = options.peers().filter(({ node }) => !isNear(node))
  if (near !== undefined || outside.length === 0) return near
  if (!(await options.regionLock.tryAcquire(outside))) return 'wait'
  // The previous holder of the lock may have become a donor since the first search.
  return (await findDonor(inOwnRegion(options))) ?? findDonor({ ...options, peers: () => outside })
}

const waitForDonor = async (options: ProvisionOptions, why: string): Promise<Donor> => {
  let deadline = options.now() + donorWaitMsMax
  for (let isReported = false; ; isReported = true) {
    const donor = await findNearestDonor(options)
    if (donor === 'wait') deadline = options.now() + donorWaitMsMax
    else if (donor !== undefined) return donor
    if (options.now() > deadline || options.signal.aborted) break
    if (!isReported)
      options.onProgress(
        'waiting for a donor node: no node with complete data is running; if none is left, see "allwrite restore"',
      )
    await delay(donorPollMs)
  }
  const keepHint = isMarkedForRebuild(options.nodeDir)
    ? ` To start with the existing data instead, remove "${rebuildMark(options.nodeDir)}".`
    : ''
  throw new AllwriteError(
    'unavailable',
    `node ${nodeName(options.node)} must be copied from a peer, but no peer is live`,
    {
      detail: `Reason: ${why}.`,
      hint: `Start another node so that this node can be rebuilt from it. If none has the data, restore a backup with "allwrite restore --from PLACE --to DIR".${keepHint}`,
    },
  )
}
