/**
 * The backups that the cluster runs by itself (docs/backup.md, ADR 93).
 *
 * Contract
 * 1. One machine of the primary region archives the journal and runs the schedule (election.ts). If it does not respond for
 *    5 s, fails or stops, another machine with a schedule takes over.
 * 2. The work runs in child processes that end with the supervisor (task.ts). All durable state is in the destination.
 * 3. Every machine with a schedule records its region in its destination, and after a regional failover also the fork.
 *
 * @module
 */
import type { UpOptions } from '../config/options.ts'
import type { ClusterDir } from '../data-dir/cluster-dir.ts'
import type { Reporter } from '../events.ts'
import { hungMsMax, silentMsMax } from '../../liveness/silence.ts'
import type { Machines } from '../machines/machines.ts'
import { regionOf } from '../model/epochs.ts'
import type { ClusterStatus } from '../model/status.ts'
import type { JournalWatch } from '../processes/journal-watch.ts'
import type { NodeReport } from '../model/node-report.ts'
import type { Programs } from '../processes/programs.ts'
import { recordStandby, runBackups, type TaskState } from './duty.ts'
import { electMachine, type BackupReport, type MachineBackups } from '../model/backup-election.ts'
import { backupStatusOf } from '../model/backup-status.ts'
import type { TaskOptions } from './task.ts'

export interface BackupHost {
  readonly cluster: ClusterDir
  readonly options: UpOptions
  readonly programs: Programs
  readonly machines: Machines
  readonly slots: ReadonlyMap<number, NodeReport>
  readonly journalWatch: JournalWatch
  readonly report: Reporter
  readonly state: () => ClusterStatus['state']
}

export interface ClusterBackups {
  /** Returns this machine's state, or undefined if it has no schedule. */
  report(): BackupReport | undefined
  status(): Pick<ClusterStatus, 'backups'>
  /** Ends this machine's tasks. If the journal is still running, they archive the last commits first. */
  stop(): Promise<void>
}

/** The interval at which the election is evaluated, ms. */
const electEveryMs = 250
/** After a failure, a machine yields to the other candidates for this long, ms. If they fail too, it is then tried again. */
const yieldMs = 60_000

export function createClusterBackups(host: BackupHost): ClusterBackups {
  const { cluster, machines } = host
  const { regions } = machines
  const task = taskOptionsOf(host)
  const log = (text: string): void => host.report({ event: 'progress', text: `backup: ${text}` })
  const state: TaskState = { working: new Set(), failures: new Map() }
  const ownMachine = (): number => cluster.file.machine ?? 1
  let [hasStarted, isStopped] = [false, false]
  let duty: { readonly role: Role; readonly history: string; readonly ending: AbortController } | undefined
  let running = Promise.resolve()

  const isPrimary = (): boolean => regions.own === regions.primary
  const isSettled = (): boolean =>
    hasStarted && !isStopped && regions.controller.hasEntered && !regions.move?.isFailover
  const report = (): BackupReport | undefined => {
    if (task === undefined) return undefined
    const [failure] = [...state.failures.values()].sort((one, other) => other.ms - one.ms)
    const hasQuorum = !host.journalWatch.isAway || machines.others.length === 0
    const isServing = host.state() === 'up' && [...host.slots.values()].some((node) => node.state === 'serving')
    return {
      destination: task.settings.where,
      isCandidate: isSettled() && isPrimary() && hasQuorum && host.slots.size > 0,
      isImpaired: !isServing || (failure !== undefined && Date.now() - failure.ms < yieldMs),
      isActive: duty?.role === 'active',
      isHealthy: state.working.has('archive') && state.working.has('schedule'),
      backup: state.backup,
      archived: state.archived,
      failure,
    }
  }

  const liveMs = new WeakMap<object, number>()
  const reports = (): Record<'live' | 'away', MachineBackups[]> => {
    const own = report()
    const found = { live: own ? [{ machine: ownMachine(), report: own }] : [], away: new Array<MachineBackups>() }
    for (const other of machines.others) {
      if (other.isLive) liveMs.set(other, performance.now())
      const [{ machine }, theirs] = [other.entry, other.details?.backups]
      if (theirs === undefined) continue
      const isLive = performance.now() - (liveMs.get(other) ?? -Infinity) < hungMsMax - silentMsMax
      // An old primary region reports itself as active until it learns of the failover.
      const isOutside = regionOf(other.entry) !== regions.primary
      const outside = isOutside && { isCandidate: false, isActive: false, isHealthy: false }
      found[isLive ? 'live' : 'away'].push({ machine, report: { ...theirs, ...outside } })
    }
    return found
  }

  const assume = (role: Role): void => {
    const { history } = regions.controller
    if (task === undefined || (duty?.role === role && duty.history === history)) return
    if (duty?.role !== 'active' && role === 'active') log(`this machine runs the backups to "${task.settings.where}"`)
    if (duty?.role === 'active' && role === 'standby') log('this machine no longer runs the backups')
    // A failover interrupts the tasks, which says nothing about this machine.
    if (duty?.history !== history) state.failures.clear()
    if (role === 'active') state.failures.delete('record')
    duty?.ending.abort()
    duty = { role, history, ending: new AbortController() }
    const options = { ...task, state, log, signal: duty.ending.signal }
    if (role === 'active') running = running.then(() => runBackups(options))
    else if (role === 'standby' && (history !== '' || !isPrimary()))
      running = running.then(() => recordStandby(options))
  }

  const timer = setInterval(() => {
    hasStarted ||= host.state() === 'up'
    const { live } = reports()
    assume(!isSettled() ? 'idle' : electMachine(live) === ownMachine() ? 'active' : 'standby')
    // A standby machine does not retry, so its failure stays visible only until another machine has succeeded.
    if (duty?.role === 'standby' && live.some((one) => one.report.isHealthy))
      for (const kind of ['archive', 'schedule'] as const) state.failures.delete(kind)
  }, electEveryMs).unref()

  return {
    report,
    status() {
      const { live, away } = reports()
      const backups = backupStatusOf(live, away, Date.now())
      return backups === undefined ? {} : { backups }
    },
    async stop() {
      isStopped = true
      clearInterval(timer)
      assume('idle')
      await running
    },
  }
}

/** A machine is `idle` while it starts, stops or takes part in a failover. */
type Role = 'active' | 'standby' | 'idle'

function taskOptionsOf({ cluster, options, programs }: BackupHost): TaskOptions | undefined {
  const { backupTo: where, backupKeyFile: keyFile, backupSchedule, copyRateBytes: copyRate } = options
  if (where === undefined || backupSchedule === undefined || programs.backup === undefined) return undefined
  return { program: programs.backup, dir: cluster.dir, settings: { where, keyFile, copyRate, ...backupSchedule } }
}
