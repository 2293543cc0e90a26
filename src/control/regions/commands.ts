/**
 * The region commands. Each checks its preconditions, starts the protocol (protocol.ts) and waits for the result. A command
 * that is rejected changes nothing.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import { mayLackAppliedEntries } from '../../journal/regions/history.ts'
import { rpoMsMin } from '../../journal/regions/service.ts'
import { upstreamSilentMs } from '../../journal/regions/upstream.ts'
import { pathsOf, type ClusterDir } from '../data-dir/cluster-dir.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import { hungMsMax, silentMsMax } from '../../liveness/silence.ts'
import type { RegistryCache } from '../registry/registry-cache.ts'
import type { MachineEntry, Registry } from '../model/registry.ts'
import type { RemoteMachine } from '../members/remote-machine.ts'
import type { NodeReport } from '../model/node-report.ts'
import { stepEveryMs, type RegionController } from './controller.ts'
import { currentEpoch, isFailover, regionNames, regionOf } from '../model/epochs.ts'
import { handoverError } from '../model/handover-error.ts'
import { hasEntered, leaseRenewers, roleOf } from '../model/region-protocol.ts'
import type { RegionMonitor, TimedReport } from './region-status.ts'
import type { RegionChange } from '../model/region-requests.ts'

export interface CommandContext {
  readonly cluster: ClusterDir
  readonly registry: RegistryCache
  readonly controller: RegionController
  readonly monitor: RegionMonitor
  /** Returns the latest reports of all machines, this machine's first. */
  readonly reports: () => readonly TimedReport[]
  readonly others: () => readonly RemoteMachine[]
  /** Returns the nodes of all machines. */
  readonly nodes: () => readonly NodeReport[]
}

/** The largest lag of a node in the target region at which a switchover starts, in ms. */
const switchoverLagMsMax = 5_000
/** How long a precondition may take to become true, in ms. It covers the delay with which reports show a change. */
const settleMs = 5_000
/** How long a command waits for a step of the protocol that makes no progress, in ms. */
const stepMsMax = 30_000
/** How long a failover waits for a node of the new primary region to serve, in ms. */
const serveMsMax = 120_000

/** @throws AllwriteError configuration if the command is invalid or rejected; unavailable if it did not finish */
export const changeRegions = async (
  context: CommandContext,
  change: RegionChange,
  onProgress: ProgressCallback,
): Promise<void> => {
  const registry = context.controller.state?.registry
  if (registry === undefined || (regionNames(registry).length < 2 && change.action === 'rpo' && change.ms !== null)) {
    throw new AllwriteError('configuration', `the cluster has only one region, "${regionOf(context.cluster.file)}"`, {
      hint: 'Add a machine in another region with "allwrite join --region NAME".',
    })
  }
  if (change.action === 'rpo') return setRpo(context, change.ms, onProgress)
  if (!regionNames(registry).includes(change.region)) {
    throw new AllwriteError('configuration', `there is no region "${change.region}"`, {
      detail: `The cluster has these regions: ${regionNames(registry).join(', ')}.`,
    })
  }
  if (machinesWithNodes(registry, change.region).length === 0)
    throw new AllwriteError('configuration', `region "${change.region}" has no nodes`)
  if (change.action === 'switchover') return switchOver(context, change.region, onProgress)
  return failOver(context, change, onProgress)
}

const machinesIn = ({ machines }: Registry, region: string): readonly MachineEntry[] =>
  machines.filter((entry) => regionOf(entry) === region && entry.leaving !== true)

const machinesWithNodes = (registry: Registry, region: string): readonly number[] =>
  machinesIn(registry, region).flatMap(({ machine }) =>
    registry.members.some((one) => one.machine === machine) ? machine : [],
  )

const nodesOn = ({ registry, nodes }: CommandContext, machines: readonly number[]): readonly NodeReport[] =>
  nodes().filter(({ id }) =>
    registry.now().members.some(({ node, machine }) => node === id && machines.includes(machine)),
  )

const recentReports = ({ reports }: CommandContext): readonly TimedReport[] =>
  reports().filter(({ ageMs }) => ageMs < hungMsMax)

/** Returns the machines that have reached the primary journal within the last few seconds. */
const inContact = ({ reports }: CommandContext): readonly number[] =>
  reports().flatMap(({ machine, report, ageMs }) =>
    (report.journal?.contactAgeMs ?? Infinity) + ageMs < upstreamSilentMs ? machine : [],
  )

const names = (machines: readonly number[]): string => machines.map((machine) => `m${machine}`).join(', ')
const seconds = (ms: number): string => `${(ms / 1000).toFixed(1)} s`

/** Polls `condition` until it is true, and returns false if that takes longer than `msMax`. */
const waitFor = async ({ controller }: CommandContext, condition: () => boolean, msMax: number): Promise<boolean> => {
  const deadline = performance.now() + msMax
  while (!condition()) {
    if (controller.isStopped) throw new AllwriteError('cancelled', 'the cluster is stopping')
    if (performance.now() > deadline) return false
    await delay(stepEveryMs)
  }
  return true
}

/** Returns true if `region` is the primary, and every responding machine has taken its role in the epoch. */
const hasMoved = (context: CommandContext, region: string): boolean => {
  const registry = context.registry.now()
  const { machine: holder, region: primary } = currentEpoch(registry)
  const contacts = inContact(context)
  const isReady = ({ machine, report }: TimedReport): boolean =>
    hasEntered({ registry, local: report.local }) && contacts.includes(machine)
  const reports = recentReports(context)
  const involved = reports.filter(({ machine }) => machine === holder || machine === context.cluster.file.machine)
  return (
    primary === region &&
    registry.handover === undefined &&
    reports.some(({ machine }) => machine === holder) &&
    involved.every(isReady)
  )
}

const setRpo = async ({ registry }: CommandContext, ms: number | null, onProgress: ProgressCallback): Promise<void> => {
  if (ms !== null && ms < rpoMsMin)
    throw new AllwriteError('configuration', `the RPO bound must be at least ${rpoMsMin / 1000} s`)
  await registry.change(({ rpoMs: _rpoMs, isRpoSuspended: _isSuspended, ...rest }) => ({
    ...rest,
    ...(ms !== null && { rpoMs: ms }),
  }))
  onProgress(
    ms === null
      ? 'the RPO bound is off'
      : `the RPO bound is ${seconds(ms)}: commits wait if no secondary region has confirmed the journal for that long`,
  )
}

/** Returns why a switchover to `region` cannot start now, or undefined if it can. */
const switchoverObstacle = (context: CommandContext, region: string): string | undefined => {
  const registry = context.registry.now()
  const contacts = inContact(context)
  const { holders = [], etcd } = registry
  if (!holders.some((holder) => contacts.includes(holder)))
    return `the primary region "${currentEpoch(registry).region}" is not available`
  if (registry.mustDisableSubscriptions === true) return 'the last failover has not finished'
  const targets = machinesIn(registry, region).map(({ machine }) => machine)
  const away = targets.filter((machine) => !contacts.includes(machine))
  if (away.length > 0)
    return `${names(away)} in that region ${away.length === 1 ? 'is' : 'are'} not following the journal`
  const running = nodesOn(context, targets).filter(({ state }) => state !== 'down')
  if (!running.some(({ state }) => state === 'serving')) return 'no node of that region is serving'
  for (const { name, agentStatus } of running) {
    const lagMs = agentStatus === undefined ? 0 : context.monitor.lagOf(agentStatus.position, performance.now())
    if (lagMs > switchoverLagMsMax)
      return `${name} is ${seconds(lagMs)} behind, and the limit is ${seconds(switchoverLagMsMax)}`
  }
  const neighbours = machinesIn(registry, currentEpoch(registry).region).filter(({ machine }) =>
    contacts.includes(machine),
  )
  return etcd === undefined && neighbours.length > 1
    ? 'the primary region is still moving its journal to etcd'
    : undefined
}

const switchOver = async (context: CommandContext, region: string, onProgress: ProgressCallback): Promise<void> => {
  const { registry } = context
  // A machine that has just started may not know the current epoch yet.
  await waitFor(context, () => inContact(context).length > 0 || registry.now().handover !== undefined, settleMs)
  const { handover } = registry.now()
  const { region: primary, number } = currentEpoch(registry.now())
  if (handover !== undefined && handover.region !== region) throw handoverError(registry.now())
  if (handover === undefined && primary !== region) {
    if (!(await waitFor(context, () => switchoverObstacle(context, region) === undefined, settleMs))) {
      throw new AllwriteError(
        'configuration',
        `cannot switch over to region "${region}": ${switchoverObstacle(context, region)}`,
        {
          hint: 'Nothing was changed. See "allwrite status". If the primary region is lost, use "allwrite region failover".',
        },
      )
    }
    const machine = machinesWithNodes(registry.now(), region)[0]!
    onProgress(`sealing the journal in region "${primary}"`)
    await registry.change((before) => {
      if (currentEpoch(before).number !== number)
        throw new AllwriteError('unavailable', 'another command has changed the primary region')
      if (context.controller.isMovingJournal && before.holders?.includes(context.cluster.file.machine ?? 1) === true)
        throw new AllwriteError('unavailable', 'the primary region is still moving its journal to etcd')
      return { ...before, handover: { region, machine } }
    })
  }
  const isIdle = handover === undefined && primary === region
  if (!isIdle && !(await waitFor(context, () => hasMoved(context, region), stepMsMax)))
    throw handoverError(registry.now())
  const epoch = currentEpoch(registry.now())
  onProgress(`region "${region}" is ${isIdle ? 'already ' : ''}the primary region (epoch ${epoch.number})`)
}

const failOver = async (
  context: CommandContext,
  change: RegionChange & { readonly action: 'failover' },
  onProgress: ProgressCallback,
): Promise<void> => {
  const { cluster, registry, controller } = context
  const { region } = change
  const candidates = machinesWithNodes(registry.now(), region)
  // The other machines need a moment to respond to a supervisor that has just started.
  const hasAllReports = (): boolean => context.reports().length === registry.now().machines.length
  await waitFor(context, () => hasAllReports() || performance.now() - controller.startedMs > settleMs, 2 * settleMs)
  if (!candidates.includes(cluster.file.machine ?? 1)) {
    const target = context.others().find(({ entry, isLive }) => isLive && candidates.includes(entry.machine))
    if (target !== undefined) return target.sendRequest({ command: 'region', change }, onProgress)
    throw new AllwriteError(
      'configuration',
      `cannot fail over to region "${region}": none of its machines with a node responds`,
      {
        hint: 'Run the command on a machine of that region.',
      },
    )
  }
  const before = currentEpoch(registry.now())
  const isRepeat = before.region === region && registry.now().handover === undefined
  if (isRepeat && !isFailover(before)) {
    throw new AllwriteError('configuration', `region "${region}" is already the primary region`, {
      hint: 'If it has permanently lost its quorum, fail over to another region, or see "allwrite recover".',
    })
  }
  if (!isRepeat) {
    await requireUnavailablePrimary(context, region)
    // A machine that has just been lost still counts as responding, and its position would hide the loss.
    await waitFor(context, () => recentReports(context).every(({ ageMs }) => ageMs < silentMsMax), hungMsMax)
    const awaitsLease = change.allowSplitBrain !== true
    const risk = describeRisk(context, awaitsLease)
    if (change.isPreview === true) {
      for (const line of risk) onProgress(line)
      return onProgress(
        'Nothing was changed. To fail over, add --allow-data-loss. If the primary region can come back soon, wait for it instead.',
      )
    }
    if (!change.allowDataLoss) {
      throw new AllwriteError('configuration', '"allwrite region failover" needs --allow-data-loss', {
        detail: risk.join(' '),
        hint: 'Nothing was changed. If the primary region can come back soon, wait for it instead, and nothing is lost.',
      })
    }
    if (awaitsLease) requireExpiringLease(context)
    for (const line of risk) onProgress(line)
    await coordinate(context, awaitsLease, onProgress)
  }
  const isServing = (): boolean =>
    hasMoved(context, region) && nodesOn(context, candidates).some(({ state }) => state === 'serving')
  const hasServed = await waitFor(
    context,
    () => isServing() || currentEpoch(registry.now()).region !== region,
    serveMsMax,
  )
  const { number, after, region: primary } = currentEpoch(registry.now())
  if (primary !== region)
    throw new AllwriteError('unavailable', `another command has made "${primary}" the primary region`)
  if (!hasServed) {
    throw new AllwriteError(
      'unavailable',
      `region "${region}" is the primary region, but none of its nodes is serving yet`,
      {
        hint: 'See "allwrite status".',
      },
    )
  }
  onProgress(
    `region "${region}" is ${isRepeat ? 'already ' : ''}the primary region (epoch ${number}); it has all commits up to position ${after}`,
  )
  if (!isRepeat) onProgress('Subscriptions are disabled. Check that backups continue in this region.')
}

const requireUnavailablePrimary = async (context: CommandContext, region: string): Promise<void> => {
  const { registry } = context
  const isAvailable = (): boolean => {
    const { handover, holders = [] } = registry.now()
    const responds = (machine: number): boolean => recentReports(context).some((one) => one.machine === machine)
    return handover === undefined ? inContact(context).length > 0 : responds(handover.machine) && holders.some(responds)
  }
  if (!(await waitFor(context, () => !isAvailable(), settleMs + hungMsMax / 2))) {
    if (registry.now().handover !== undefined) throw handoverError(registry.now())
    throw new AllwriteError(
      'configuration',
      `cannot fail over: the primary region "${currentEpoch(registry.now()).region}" is available`,
      {
        hint: `Run "allwrite region switchover ${region}", which loses no commits.`,
      },
    )
  }
  const rival = recentReports(context).find(({ report }) => report.attempt !== undefined)
  if (rival !== undefined)
    throw new AllwriteError('unavailable', `a failover is already in progress on m${rival.machine}`)
  const responding = recentReports(context).map(({ machine }) => machine)
  if (nodesOn(context, responding).every(({ state }) => state === 'joining'))
    throw new AllwriteError('configuration', 'cannot fail over: all nodes that respond are still copying their data')
}

const silentRenewers = (context: CommandContext): readonly number[] => {
  const reachable = context.controller.peers.flatMap(({ machine, isReachable }) => (isReachable ? machine : []))
  return leaseRenewers(context.registry.now(), [context.cluster.file.machine ?? 1, ...reachable]).map(
    ({ machine }) => machine,
  )
}

const requireExpiringLease = (context: CommandContext): void => {
  const silent = silentRenewers(context)
  if (silent.length === 0) return
  const registry = context.registry.now()
  throw new AllwriteError(
    'configuration',
    `cannot fail over: the RPO bound may not stop region "${currentEpoch(registry).region}"`,
    {
      detail:
        registry.isRpoSuspended === true
          ? `The bound has been suspended since the last failover, and there is no response from ${names(silent)}.`
          : `There is no response from ${names(silent)}. A secondary machine that still follows the old primary lets it continue to commit.`,
      hint: 'Nothing was changed. Restore the connection, or make sure that those machines are down and add --allow-split-brain.',
    },
  )
}

/** Returns sentences that tell the operator what a failover may lose. */
const describeRisk = (context: CommandContext, awaitsLease: boolean): readonly string[] => {
  const registry = context.registry.now()
  const { region: primary } = currentEpoch(registry)
  const responding = recentReports(context)
  const positionOf = (reports: readonly TimedReport[]) =>
    Math.max(0, ...reports.map(({ report }) => report.journal?.position ?? 0))
  const [kept, known] = [positionOf(responding), positionOf(context.reports())]
  const contactMs = Math.min(
    ...responding.map(({ report, ageMs }) => (report.journal?.contactAgeMs ?? Infinity) + ageMs),
  )
  const contact =
    contactMs === Infinity
      ? 'not been available since this machine started'
      : `not been available since ${new Date(Date.now() - contactMs).toISOString()} (${seconds(contactMs)} ago)`
  const silent = registry.machines.filter(({ machine }) => !responding.some((one) => one.machine === machine))
  const isLeased = awaitsLease && registry.rpoMs !== undefined && silentRenewers(context).length === 0
  return [
    `The primary region "${primary}" has ${contact}.`,
    `The machines that respond have the journal up to position ${kept}. All later commits will be lost${known > kept ? `; the journal had reached at least position ${known}` : ''}.`,
    ...(silent.length === 0
      ? []
      : [`No response from ${silent.map((entry) => `m${entry.machine} (${regionOf(entry)})`).join(', ')}.`]),
    isLeased
      ? `Because of the RPO bound, region "${primary}" stops committing ${seconds(registry.rpoMs ?? 0)} after the last contact.`
      : `If region "${primary}" is only partitioned, it accepts writes until it learns of the failover, and those writes are lost too.`,
  ]
}

/** Resolves when a new epoch is recorded. Otherwise it abandons the attempt, and the machines release their promises. */
const coordinate = async (
  context: CommandContext,
  awaitsLease: boolean,
  onProgress: ProgressCallback,
): Promise<void> => {
  const { cluster, registry, controller } = context
  const machine = cluster.file.machine ?? 1
  const { number } = currentEpoch(registry.now())
  const isDone = (): boolean => currentEpoch(registry.now()).number !== number
  const journalDir = pathsOf(cluster.dir).journal
  // While a relay is running, its copy never counts as cleanly stopped.
  if (
    (roleOf(machine, controller.state!) !== 'holder' || controller.report()?.journal === undefined) &&
    mayLackAppliedEntries(journalDir)
  ) {
    throw new AllwriteError(
      'configuration',
      `cannot fail over to m${machine}: its nodes may be ahead of its copy of the journal`,
      {
        hint: 'Run the command on another machine, or see "allwrite recover".',
      },
    )
  }
  using _ = controller.beginFailover(awaitsLease)
  let isWaiting = false
  for (let position: number | undefined; !isDone();) {
    const hasProgress = (): boolean =>
      isDone() || controller.leaseMs !== undefined || controller.journalStatus?.position !== position
    if (!(await waitFor(context, hasProgress, stepMsMax))) {
      if (awaitsLease) requireExpiringLease(context)
      const missing = controller.peers.flatMap((peer) =>
        peer.isReachable && peer.report.local.promise?.machine !== machine ? peer.machine : [],
      )
      throw new AllwriteError('unavailable', 'the failover did not finish, and nothing was changed', {
        detail:
          missing.length > 0
            ? `${names(missing)} did not stop following the journal.`
            : 'This machine could not get the end of the journal.',
        hint: 'See journal.log, and repeat the command here or in a region that has a higher position.',
      })
    }
    position = controller.journalStatus?.position
    if (controller.leaseMs !== undefined && !isWaiting)
      onProgress(`waiting ${seconds(controller.leaseMs)} for the RPO bound to stop the old primary`)
    isWaiting ||= controller.leaseMs !== undefined
    if (controller.isStopped) throw new AllwriteError('cancelled', 'the cluster is stopping')
    await delay(stepEveryMs)
  }
}
