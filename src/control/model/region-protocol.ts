/**
 * The protocol by which the primary region changes (ADR 78). Pure: a supervisor passes in what it knows, performs the step
 * that it gets back, and asks again.
 *
 * The supervisors send no commands to each other. Each publishes a {@link RegionReport} four times a second, and every step
 * follows from those reports and from two durable files: the registry and the {@link LocalState}. A supervisor may therefore
 * be killed between any two steps.
 *
 * Switchover
 * 1. The primary records `handover` in the registry, which seals the journal. Its machines report the journal's end.
 * 2. When the target machine has that position on disk, it records the next epoch.
 *
 * Failover
 * 1. The coordinator, a machine of the target region, reports an attempt. It keeps the attempt only in memory.
 * 2. Each machine that sees the attempt promises durably to stop its journal, and reports the journal's end.
 * 3. The coordinator copies the longest of those journals, and records the next epoch with a new identity. If the RPO bound
 *    is on, it first needs the promises of all secondary machines, and waits until the old primary's lease has expired.
 * 4. If the attempt disappears from the coordinator's reports without a new epoch, the machines release their promises.
 *
 * Invariant: all journals with the same identity are prefixes of one history.
 *
 * @module
 */
import type { RegionJournalStatus } from '../../journal/regions/service.ts'
import type { MachineEntry, Registry } from './registry.ts'
import { currentEpoch, epochsOf, isFailover, isNewer, isSameEpoch, regionOf, type Epoch } from './epochs.ts'

/** One run of the failover command. */
export interface Attempt {
  /** The coordinator. */
  readonly machine: number
  readonly id: string
}

/** The durable state of one machine. */
export interface LocalState {
  /** The epochs to which this machine's journal and nodes belong. The registry may already have later ones. */
  readonly epochs: readonly Epoch[]
  /** Set until the machine has finished entering the last of the epochs. */
  readonly isEntering?: true
  readonly promise?: Attempt
}

export interface RegionReport {
  readonly registry: Registry
  readonly local: LocalState
  /** The ID of the failover that this machine is coordinating. */
  readonly attempt?: string
  /** The journal's status. It is absent until the journal has the role that `registry` and `local` give it. */
  readonly journal?: RegionJournalStatus
}

export interface Peer {
  readonly machine: number
  /** The machine's latest report, however old it is. */
  readonly report: RegionReport
  /** True if the machine and its journal process have responded within the last few seconds. */
  readonly isReachable: boolean
}

export interface View {
  readonly machine: number
  readonly own: RegionReport
  readonly peers: readonly Peer[]
  /** The machine from whose stopped journal this one is copying. */
  readonly source: number | undefined
  /** If true and the RPO bound is on, a failover waits until the old primary's lease has provably expired. */
  readonly awaitsLease: boolean
}

/**
 * - `holder`: the machine appends to the primary journal, in its own files or in etcd.
 * - `follower`: it copies the journal from other machines.
 * - `stopped`: it serves the entries that it has, and appends wait.
 */
export type JournalRole = 'holder' | 'follower' | 'stopped'

export type Step =
  | { readonly kind: 'adopt'; readonly registry: Registry }
  /** Convert the journal and the nodes to the registry's epoch (enter-epoch.ts). */
  | { readonly kind: 'enter' }
  /** Record a promise, or release it if `attempt` is undefined. */
  | { readonly kind: 'promise'; readonly attempt: Attempt | undefined }
  | { readonly kind: 'copy'; readonly source: number | undefined }
  | { readonly kind: 'switchover'; readonly after: number }
  | { readonly kind: 'failover'; readonly after: number; readonly survivors: readonly number[] }
  | { readonly kind: 'await lease'; readonly ms: number }

/** The time that a failover waits beyond the RPO bound, for clock drift and for replies that are in flight, in ms. */
const leaseMarginMs = 1_000

export const hasEntered = ({ registry, local }: Pick<RegionReport, 'registry' | 'local'>): boolean =>
  local.isEntering !== true && isSameEpoch(local.epochs.at(-1)!, currentEpoch(registry))

export const roleOf = (machine: number, state: Pick<RegionReport, 'registry' | 'local'>): JournalRole => {
  const { holders = [], etcd, handover } = state.registry
  if (!hasEntered(state) || state.local.promise !== undefined) return 'stopped'
  if (!holders.includes(machine)) return 'follower'
  // A journal in etcd is sealed there. Its machines keep reading, so that they reach its end.
  return handover !== undefined && etcd === undefined ? 'stopped' : 'holder'
}

/** Returns the end of the sealed journal, if this machine held it and has all of it. */
const sealedAt = ({ machine, report }: Peer): number | undefined => {
  const { registry, journal } = report
  if (registry.handover === undefined || registry.holders?.includes(machine) !== true || !hasEntered(report))
    return undefined
  return registry.etcd === undefined || journal?.isSealed === true ? journal?.position : undefined
}

/** Returns the next step of this machine, or undefined if it must wait. */
export const nextStep = (view: View): Step | undefined => {
  const { machine, own, peers, source } = view
  const newest = peers.reduce(
    (best, { report }) => (isNewer(report.registry, best) ? report.registry : best),
    own.registry,
  )
  if (newest !== own.registry) return { kind: 'adopt', registry: newest }
  if (!hasEntered(own)) return { kind: 'enter' }
  const attempt = attemptToPromise(view)
  if (attempt?.id !== own.local.promise?.id) return { kind: 'promise', attempt }
  if (attempt?.machine === machine) return failoverStep(view, attempt)
  if (attempt === undefined && own.registry.handover?.machine === machine) return switchoverStep(view)
  return source === undefined ? undefined : { kind: 'copy', source: undefined }
}

const inSameEpoch = ({ own, peers }: View): readonly Peer[] =>
  peers.filter(({ report }) => hasEntered({ registry: own.registry, local: report.local }))

const attemptToPromise = (view: View): Attempt | undefined => {
  const { machine, own, peers } = view
  if (own.attempt !== undefined) return { machine, id: own.attempt }
  const [offered] = inSameEpoch(view).flatMap(({ machine, report: { attempt }, isReachable }) =>
    isReachable && attempt !== undefined ? [{ machine, id: attempt }] : [],
  )
  const { promise } = own.local
  if (promise === undefined || promise.machine === machine) return offered
  const coordinator = peers.find((peer) => peer.machine === promise.machine)
  const isRemoved = !own.registry.machines.some((entry) => entry.machine === promise.machine)
  if (isRemoved || (coordinator !== undefined && coordinator.report.attempt !== promise.id)) return offered
  // An unreachable coordinator may have recorded the epoch. Only another failover replaces the promise.
  return coordinator?.isReachable === true ? promise : (offered ?? promise)
}

/** Returns a step that brings this machine's journal to `end` and stops it there, or `done` if that is the case. */
const copyUpTo = ({ own, source }: View, end: { machine: number; position: number }, done: Step): Step | undefined => {
  if (own.journal === undefined) return undefined
  const wanted = own.journal.position < end.position ? end.machine : undefined
  return wanted === source ? (wanted === undefined ? done : undefined) : { kind: 'copy', source: wanted }
}

const switchoverStep = (view: View): Step | undefined => {
  const sealed = inSameEpoch(view).filter((peer) => sealedAt(peer) !== undefined)
  const peer = sealed.find(({ isReachable }) => isReachable) ?? sealed[0]
  if (peer === undefined) return undefined
  const position = sealedAt(peer)!
  return copyUpTo(view, { machine: peer.machine, position }, { kind: 'switchover', after: position })
}

/**
 * Returns the machines that could keep the old primary region writing in spite of the RPO bound, unless they are among the
 * `stopped` ones. Any secondary machine renews the lease. While the bound is suspended, the primary needs no lease.
 */
export const leaseRenewers = (registry: Registry, stopped: readonly number[]): readonly MachineEntry[] => {
  const { rpoMs, isRpoSuspended = false, machines } = registry
  const { region } = currentEpoch(registry)
  if (rpoMs === undefined) return []
  return machines.filter((entry) => !stopped.includes(entry.machine) && (isRpoSuspended || regionOf(entry) !== region))
}

const failoverStep = (view: View, attempt: Attempt): Step | undefined => {
  const { machine, own, peers, awaitsLease } = view
  const ends: (RegionJournalStatus & { readonly machine: number })[] = []
  for (const { machine: other, report } of [{ machine, report: own }, ...peers.filter((peer) => peer.isReachable)]) {
    const hasPromised = report.local.promise?.id === attempt.id && hasEntered({ ...own, local: report.local })
    if (!hasPromised || report.journal === undefined) return undefined
    ends.push({ ...report.journal, machine: other })
  }
  const stopped = ends.map((end) => end.machine)
  if (awaitsLease && leaseRenewers(own.registry, stopped).length > 0) return undefined
  const longest = ends.reduce((best, end) => (end.position > best.position ? end : best))
  const { rpoMs, holders = [] } = own.registry
  const leaseMs = (rpoMs ?? -Infinity) + leaseMarginMs - Math.min(...ends.map(({ confirmedAgeMs }) => confirmedAgeMs))
  // A holder's nodes may have acknowledged entries that only etcd has.
  const survivors = stopped.filter((survivor) => !holders.includes(survivor))
  const done: Step =
    awaitsLease && leaseMs > 0
      ? { kind: 'await lease', ms: leaseMs }
      : { kind: 'failover', after: longest.position, survivors }
  return copyUpTo(view, longest, done)
}

/** Returns the registry of the next epoch, in which `machine` holds the journal in its own files. */
export const withNextEpoch = (
  registry: Registry,
  machine: number,
  after: number,
  failover?: { readonly identity: string; readonly survivors: readonly number[] },
): Registry => {
  const { handover: _, etcd: __, ...rest } = registry
  const before = currentEpoch(registry)
  const survivingNodes = registry.members.flatMap((one) => (failover?.survivors.includes(one.machine) ? one.node : []))
  const epoch: Epoch = {
    number: before.number + 1,
    region: regionOf(registry.machines.find((entry) => entry.machine === machine)),
    machine,
    after,
    identity: failover?.identity ?? before.identity,
    ...(failover && { survivingNodes }),
  }
  return {
    ...rest,
    revision: (registry.revision ?? 0) + 1,
    // An earlier switchover says nothing about the history, so the list stays short.
    epochs: [...epochsOf(registry).filter((one, at) => at === 0 || isFailover(one)), epoch],
    holders: [machine],
    ...(failover && { isRpoSuspended: true, mustDisableSubscriptions: true }),
  }
}

/**
 * Returns the failover at which the history of a journal with identity `stored` leaves the registry's history. The journal's
 * entries up to its `after` belong to both. Returns undefined if the journal already has the registry's identity.
 */
export const findFork = (stored: string, local: LocalState, registry: Registry): Epoch | undefined => {
  const theirs = epochsOf(registry)
  // After a crash, the journal may have an identity that the local state does not list yet.
  const known = theirs.findLastIndex(({ identity }) => identity === stored)
  const ours = known < 0 ? local.epochs : theirs.slice(0, known + 1)
  const onlyIn = (one: readonly Epoch[], other: readonly Epoch[]): readonly Epoch[] =>
    one.filter((epoch) => isFailover(epoch) && !other.some(({ identity }) => identity === epoch.identity))
  // The nodes that survived a rival failover went on to acknowledge commits.
  const rivals = onlyIn(ours, theirs)
  const [fork] = [...rivals, ...onlyIn(theirs, ours)].toSorted((one, other) => one.after - other.after)
  return fork && rivals.length > 0 ? { ...fork, survivingNodes: [] } : fork
}
