/**
 * The supervisor of a cluster's processes on one machine, run by `allwrite up`.
 *
 * Contract
 * 1. Start-up takes the lock, checks the ports, creates the template, and starts the journal, the agents (in parallel)
 *    and the proxy. It resolves when the cluster is up (start-nodes.ts). If a step fails, it stops the processes that
 *    it started and reports the reason.
 * 2. If the supervisor is killed, the processes keep serving. The next supervisor adopts them unchanged (takeover.ts).
 *    If its start fails, it leaves them as they were.
 * 3. A process that dies is restarted with exponential backoff. A node taken down by `kill` or `stop` stays down.
 * 4. The proxies learn immediately which nodes are serving and which are dead (cluster-api.ts). An agent that is
 *    unresponsive loses its clients only if another node is doing better (liveness/failure-detector.ts).
 * 5. Nodes are added, removed and restarted one operation at a time (operations.ts), while the other nodes serve.
 * 6. Shutdown first drains the nodes if another machine can take over their sessions. It then stops the proxy, the agents and the
 *    journal, in that order. Each gets a time limit and then SIGKILL. No
 *    process or socket is left behind.
 *
 * The data depends on no state in the supervisor's memory. If it is killed at any point, its successor continues from
 * the cluster directory.
 *
 * @module
 */
import { nodesElsewhere } from '../model/registry.ts'
import { existsSync } from 'node:fs'
import { AllwriteError } from '../../core/errors.ts'
import {
  chooseDefaultBinaries,
  describeBinariesChange,
  describeOutdated,
  locateBinaries,
} from '../../postgres/index.ts'
import type { ProxyStatus } from '../../proxy/index.ts'
import { hasTemplate, makeClusterDir, openClusterDir, pathsOf, storedVersionOf } from '../data-dir/cluster-dir.ts'
import type { Reporter } from '../events.ts'
import type { Child } from '../processes/child.ts'
import { helperProcess, type HelperName } from '../processes/helper-process.ts'
import type { ChildMessage } from '../ipc/messages.ts'
import { createJournalWatch } from '../processes/journal-watch.ts'
import { SupervisorLog } from '../logs/supervisor-log.ts'
import type { LiveClusterParts } from '../cluster-parts.ts'
import { createLiveCluster, type LiveCluster, type Supervisor } from './live-cluster.ts'
import { lockCluster } from '../data-dir/lock.ts'
import { openMachines, type Machines } from '../machines/machines.ts'
import { createNodeSlot, type NodeSlot } from '../processes/node-slot.ts'
import { openDisruptions, type Disruptions } from '../disruption/open.ts'
import { machineName } from '../members/credentials.ts'
import { createOperations } from '../operations/operations.ts'
import type { UpOptions } from '../config/options.ts'
import { emptyOperatorState, readOperatorState } from '../data-dir/operator-state.ts'
import { proxyConfig, proxyJson } from '../processes/proxy-config.ts'
import { writeStoredOptions } from '../config/stored-options.ts'
import { runtimeConfigOf } from '../model/rds-state.ts'
import { openRotation } from '../rotation/rotation.ts'
import { openSocketDir, socketsIn } from '../data-dir/socket-dir.ts'
import { startNodes } from './start-nodes.ts'
import { stopTimeoutsMs } from '../processes/stop-timeouts.ts'
import type { Programs } from '../processes/programs.ts'
import { createRollingRestart, type RollingRestart } from '../operations/rolling-restart.ts'
import { requirePorts, takeOver } from '../processes/takeover.ts'
import { makeTemplate } from '../data-dir/template.ts'
import { findRunningProcesses } from '../processes/unattended.ts'
import { clearKeptBinaries, mustKeepBinaries, readNodeBinaries } from '../upgrade/kept-binaries.ts'
import { requireCompatibleProcess } from '../model/releases.ts'
import { checkCertificate, checkSettings, checkUserConfigFiles } from '../data-dir/user-config-files.ts'
import { destinationOf } from '../peers/destination.ts'

export type { Supervisor } from './live-cluster.ts'
export type { Programs } from '../processes/programs.ts'

/**
 * Starts a cluster.
 * @param signal cancels the start and stops the processes that were already started
 * @throws AllwriteError configuration | postgres | unavailable | cancelled
 */
export async function startSupervisor(
  options: UpOptions,
  programs: Programs,
  report: Reporter,
  signal?: AbortSignal,
): Promise<Supervisor> {
  const dir = await checkFiles(options)
  const lock = await lockCluster(dir)
  const logFile = new SupervisorLog(dir)
  const reportAndLog: Reporter = (event) => {
    logFile.event(event)
    report(event)
  }
  try {
    // The copy fixes the build ID, which would otherwise change when another release is installed in the same place.
    return await startLocked(dir, lock, options, { ...programs }, { report: reportAndLog, logFile }, signal)
  } catch (thrown) {
    await logFile.flush()
    await lock[Symbol.asyncDispose]()
    throw thrown
  }
}

/**
 * Checks the configuration as the start of an upgrade's new supervisor will, while the old one is still running.
 * @throws AllwriteError configuration
 */
export async function checkStart(options: UpOptions): Promise<void> {
  const dir = await checkFiles(options)
  const { pgBin } = readNodeBinaries(dir, [...(findRunningProcesses(dir)?.agents.keys() ?? [])], options.pgBin)
  await locateBinaries(pgBin)
  await checkSettings(dir, pgBin)
}

/** @returns the cluster directory */
async function checkFiles(options: UpOptions): Promise<string> {
  const dir = makeClusterDir(options.dir)
  await checkUserConfigFiles(dir)
  await checkCertificate(dir, options)
  return dir
}

async function startLocked(
  dir: string,
  lock: AsyncDisposable,
  requested: UpOptions,
  programs: Programs,
  { report, logFile }: Pick<LiveClusterParts, 'report' | 'logFile'>,
  signal: AbortSignal | undefined,
): Promise<Supervisor> {
  const left = findRunningProcesses(dir)
  const kept =
    left && mustKeepBinaries(dir, requested.pgBin)
      ? readNodeBinaries(dir, [...left.agents.keys()], requested.pgBin)
      : undefined
  let options = kept === undefined ? requested : { ...requested, pgBin: kept.pgBin }
  const cluster = openClusterDir(dir, options)
  if (left) requireCompatibleProcess('this machine', { current: storedVersionOf(cluster.file) })
  const { members } = cluster.file
  if (options.nodes !== undefined && options.nodes !== members.length) {
    const text = `the cluster has ${members.length} nodes; --nodes applies only to a new cluster, so use "allwrite add" or "allwrite remove" to change the number`
    report({ event: 'progress', text })
  }
  if (options.password !== undefined && options.password !== cluster.secrets.appPassword) {
    const text = '--password-file applies only to a new cluster; use ALTER ROLE to change the password of postgres'
    report({ event: 'progress', text })
  }
  await requirePorts(cluster, options, left)
  const onProgress = (text: string) => report({ event: 'progress', text })
  const dataDirs = [pathsOf(dir).template, ...members.map((node) => pathsOf(dir).pgData(node))]
  options = { ...options, pgBin: options.pgBin ?? (await chooseDefaultBinaries({ dataDirs, onProgress, signal })) }
  const binaries = await locateBinaries(options.pgBin)
  const binariesChange = kept === undefined ? describeBinariesChange(dataDirs, binaries) : undefined
  for (const text of [binariesChange, describeOutdated(binaries.version)]) if (text !== undefined) onProgress(text)
  await checkSettings(dir, options.pgBin)
  if (hasTemplate(cluster.file)) {
    if (cluster.isNew && !existsSync(pathsOf(dir).template))
      report({ event: 'progress', text: `PostgreSQL ${binaries.version}: initializing the database` })
    await makeTemplate(cluster, binaries, programs.template).catch((thrown: unknown) => {
      // Ctrl-C also reaches initdb.
      throw signal?.aborted ? new AllwriteError('cancelled', 'the start was cancelled') : thrown
    })
  }
  const runtime = openSocketDir(dir, left !== undefined)
  const sockets = socketsIn(runtime)
  const operatorState = left === undefined ? emptyOperatorState : readOperatorState(dir)

  const helper = (name: HelperName, config: () => object, onMessage?: (message: ChildMessage) => void) => {
    const { build, [name]: program } = programs
    return helperProcess({
      cluster,
      runtimeDir: runtime,
      name,
      program,
      build,
      report,
      config,
      ...(onMessage && { onMessage }),
    })
  }
  const journal = helper(
    'journal',
    () => ({
      dir: pathsOf(dir).journal,
      socketPath: sockets.journal,
      ...machines.journal(),
      ...(options.journalRetainBytes === undefined ? {} : { retainBytes: options.journalRetainBytes }),
      ...(options.backtrackMs === undefined ? {} : { retainMs: options.backtrackMs }),
      ...(options.journalCapBytes === undefined ? {} : { capBytes: options.journalCapBytes }),
      ...(options.journalSegmentBytes === undefined ? {} : { segmentBytes: options.journalSegmentBytes }),
    }),
    (message) => {
      if (message.type === 'region') machines.regions.controller.onJournalStatus(message.status)
      else journalWatch.handleMessage(message)
    },
  )
  const slots = new Map<number, NodeSlot>()
  const watchers = new Set<() => void>()
  let supervisor: LiveCluster | undefined
  const isUp = (): boolean => supervisor?.state === 'up'
  const listeners = new Set<Reporter>()
  const changed = () => {
    supervisor?.changed()
    if (JSON.stringify(runtimeConfig()) !== sentRuntimeConfig) configureProxy()
    for (const poll of watchers) poll()
  }
  const journalWatch = createJournalWatch(changed)
  let lastOfProxy:
    | { readonly pid: number | undefined; readonly id?: string | undefined; readonly status: ProxyStatus }
    | undefined
  const proxy: Child = helper(
    'proxy',
    () => proxyJson(proxyConfig(cluster, options, runtimeConfig())),
    (message) => {
      if (message.type === 'proxy') lastOfProxy = { ...message, pid: proxy.pid }
      // The proxy misses the changes between reading its configuration and becoming ready.
      if (message.type === 'ready' && runtimeConfig() !== undefined) configureProxy()
    },
  )
  const runtimeConfig = () => runtimeConfigOf(machines.rds.stored, cluster.file.basePort)
  let sentRuntimeConfig: string | undefined
  const configureProxy = (): void => {
    if (proxy.pid === undefined) return
    proxy.writeConfig()
    proxy.send({ type: 'configure' })
    sentRuntimeConfig = JSON.stringify(runtimeConfig())
  }
  const machines: Machines = openMachines({
    isJournalConnected: () => journalWatch.isConnected,
    processes: {
      journal,
      nodes: () => [...slots.values()],
      suspendNodes: async () => void (await Promise.all([...slots.values()].map((slot) => slot.suspend()))),
      resumeNodes: () => slots.forEach(({ child }) => child.resume()),
      async dropNode(id) {
        await slots.get(id)?.kill()
        const kept = cluster.removeMember(id)
        slots.delete(id)
        report({
          event: 'progress',
          text: `the failover lost the registration of n${id}; its directory is in "${kept}"`,
        })
      },
    },
    cluster,
    listen: options.listen,
    runtimeDir: runtime,
    makeLink: (config) => helper('link', config),
    etcdBin: options.etcdBin,
    zone: options.zone,
    preferZone: options.preferZone,
    address: options.address,
    peers: options.peers,
    destination: destinationOf(options),
    isPaused: operatorState.paused,
    lease: () => disruptions.lease,
    hasBackupSchedule: options.backupSchedule !== undefined,
    renewJournal: async () => {
      if (await journal.reopen()) return
      await journal.stop(stopTimeoutsMs.journal)
      await journal.start()
    },
    moveJournal(etcd) {
      journal.writeConfig()
      journal.send({ type: 'etcd', address: etcd })
    },
    release: programs.release,
    isUp,
    isUpToDate: () => isUp() && rollingRestart.isComplete,
    onVersion: () => slots.forEach((slot) => slot.writeConfig()),
    onProgress,
    onChange: changed,
    onRemoved: () => void supervisor?.stop().catch(() => undefined),
    onMembers: () => {
      for (const slot of slots.values()) slot.writeConfig()
      changed()
    },
  })
  const makeSlot = (id: number, pgBin: string | null): NodeSlot =>
    createNodeSlot({
      id,
      cluster,
      options,
      program: programs.agent,
      build: programs.build,
      operatorState,
      runtimeDir: runtime,
      journalSocket: sockets.journal,
      report: (event) => {
        report(event)
        for (const listener of listeners) listener(event)
      },
      pgBin,
      // An adopted agent's configuration is compared before this supervisor follows the other machines.
      elsewhere: () => nodesElsewhere(machines.registry.now(), cluster.file.machine),
      regions: machines.regions,
      clusterVersion: () => machines.version.current,
      isCutOff: () => (journalWatch.isAway && machines.others.length > 0) || machines.regions.isRpoBlocked,
      onChange: changed,
    })
  for (const id of members)
    slots.set(id, makeSlot(id, kept?.byNode.has(id) ? (kept.byNode.get(id) ?? null) : options.pgBin))
  const disruptions: Disruptions = openDisruptions(
    () => ({ ...started.status(), machine: machineName(cluster.file.machine ?? 1) }),
    () => machines.others,
    machines.pollEtcd,
  )
  const { lease } = disruptions
  const operations = createOperations({
    cluster,
    slots,
    machines,
    lease,
    makeSlot,
    pgBin: options.pgBin,
    runtimeDir: runtime,
    journalSocket: sockets.journal,
    isUp,
    onMembers: changed,
    listen: (node, listener) =>
      joined(listeners, (event) => {
        if (event.event === 'progress' && event.node === node) listener(`${node}: ${event.text}`)
      }),
    stopWithinMs: stopTimeoutsMs.agent,
  })
  const all = { journal, slots, link: machines.link, proxy }
  const rollingRestart: RollingRestart = createRollingRestart(all, operations, isUp, onProgress)
  const rotation = openRotation({ cluster, machines, slots, proxy, operations, lease, isUp, onProgress })

  supervisor = createLiveCluster({
    cluster,
    options,
    slots,
    machines,
    operations,
    disruptions,
    journal,
    proxy,
    proxyStatus: () => lastOfProxy?.status,
    proxyId: () => (lastOfProxy?.pid === proxy.pid ? lastOfProxy?.id : undefined),
    journalWatch,
    report,
    logFile,
    lock,
    programs,
    rollingRestart,
    rotation,
    runtime,
    operatorState,
  })
  const started: LiveCluster = supervisor
  const onAbort = () => void started.stop()
  signal?.addEventListener('abort', onAbort, { once: true })
  let isTakenOver = false
  try {
    signal?.throwIfAborted()
    // Adopt the processes before serving requests. Otherwise clients would mistake nodes of unknown state for dead
    // ones.
    isTakenOver = left !== undefined && (await takeOver(all, onProgress))
    await started.serveControl(sockets)
    await started.serveHttp()
    cluster.persist()
    if (options.stored !== undefined) writeStoredOptions(dir, options.stored)
    await machines.start()
    if (journal.pid === undefined) onProgress('starting the journal')
    await journal.start()
    // The journal has waited for a quorum, so machines that were down at the first check may respond now.
    await machines.version.requireCompatible()
    await machines.confirmGeneration(isTakenOver)
    await machines.version.migrate()
    await started.startSettings()
    signal?.throwIfAborted()
    const wanted = [...slots.values()].filter(({ staysDown }) => !staysDown)
    const down = wanted.filter(({ child }) => child.pid === undefined)
    if (down.length > 0) onProgress(`starting ${down.length} node${down.length === 1 ? '' : 's'}`)
    const onChange = (poll: () => void) => joined(watchers, poll)
    await startNodes(wanted, { isNew: cluster.isNew, report, onChange })
    signal?.throwIfAborted()
    await proxy.start()
    await machines.openToPeers()
    clearKeptBinaries(dir)
    started.up()
    rollingRestart.run().catch((thrown: unknown) => {
      if (isUp()) onProgress(`could not restart all outdated processes: ${AllwriteError.from(thrown).message}`)
    })
    machines.version.watch()
    rotation.watch()
    return started
  } catch (thrown) {
    if (isTakenOver && signal?.aborted !== true && machines.removal === undefined) await started.release()
    else await started.stop()
    cluster.rollBack()
    throw signal?.aborted ? new AllwriteError('cancelled', 'the start was cancelled') : (machines.removal ?? thrown)
  } finally {
    signal?.removeEventListener('abort', onAbort)
  }
}

/** Adds a value to a set, and returns a function that removes it. */
function joined<T>(set: Set<T>, value: T): () => void {
  set.add(value)
  return () => void set.delete(value)
}
