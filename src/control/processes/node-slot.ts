/**
 * The supervisor's view of one node: its agent process, its latest status report, and the resulting state for clients.
 *
 * @module
 */
import * as v from 'valibot'
import { AllwriteError } from '../../core/errors.ts'
import { nodeId } from '../../core/ids.ts'
import { effectiveCapBytes } from '../../journal/file/retention.ts'
import { segmentBytesDefault } from '../../journal/file/segment.ts'
import { processActivity, stopLeftoverServer } from '../../postgres/index.ts'
import { agentConfigSchema, type AgentConfig } from './agent-config.ts'
import { createChild, type Child } from './child.ts'
import { hasTemplate, makeNodeDir, pathsOf, urlsOf, type ClusterDir } from '../data-dir/cluster-dir.ts'
import type { Reporter } from '../events.ts'
import { handoverStateOf, statusEveryMs, type AgentStatus, type ChildMessage } from '../ipc/messages.ts'
import { hungMsMax, silentMsMax } from '../../liveness/silence.ts'
import { readJsonAs } from '../json.ts'
import { readLineage } from '../data-dir/lineage-file.ts'
import { appUser, database, listenHost, nodePort, type UpOptions } from '../config/options.ts'
import { threadsFor } from '../config/threads.ts'
import { wouldServe, type NodeReport } from '../model/node-report.ts'
import type { OperatorState } from '../data-dir/operator-state.ts'
import { socketsIn } from '../data-dir/socket-dir.ts'
import type { Regions } from '../model/regions.ts'
import type { NodeState } from '../model/status.ts'
import { watchSilence, type SilenceWatch } from '../../liveness/timers.ts'

export interface NodeSlot extends NodeReport {
  readonly child: Child
  /** True if a command took the node down. It does not run until it is started explicitly. */
  readonly staysDown: boolean
  /**
   * Starts the agent unless it is running, and resolves when it is ready. First stops any server left by an earlier
   * agent.
   */
  start(): Promise<void>
  /**
   * Stops the node cleanly. It accepts no new sessions, and closes each existing one when its transaction ends or after
   * `drainMs`. The agent then stops its server. If that takes more than `withinMs`, the supervisor kills the agent and
   * stops the server itself.
   * @param stays if true, the node stays down until it is started explicitly
   */
  stop(withinMs: number, drainMs?: number, stays?: boolean): Promise<void>
  /**
   * Runs `stop` and then `start`, with other PostgreSQL binaries if `pgBin` is given.
   * @throws AllwriteError cancelled if another command also stopped the node
   */
  restart(withinMs: number, drainMs: number, pgBin?: string): Promise<void>
  /** Immediately sends SIGKILL to the agent and its server. */
  kill(stays?: boolean): Promise<void>
  /** Kills the agent and its server, and keeps them down until `child.resume`. */
  suspend(): Promise<void>
  /** Starts or stops draining the node. The setting survives a restart of the agent. */
  setDraining(wanted: boolean): void
  /** Reports the node's state if it has changed since the last report. */
  checkState(): void
  /** Rewrites the agent's configuration, which lists its peers. Call it after a membership change. */
  writeConfig(): void
}

export interface NodeSlotOptions {
  readonly id: number
  readonly cluster: ClusterDir
  readonly options: UpOptions
  readonly program: string
  readonly build: string
  /** The operator state at the time when the slot was created. */
  readonly operatorState: OperatorState
  readonly runtimeDir: string
  readonly journalSocket: string
  readonly report: Reporter
  /** The directory of the PostgreSQL binaries. If null, the binaries that Allwrite installs are used. */
  readonly pgBin: string | null
  /** Returns the numbers of the nodes on other machines. */
  readonly elsewhere: () => readonly number[]
  readonly regions: Pick<Regions, 'own' | 'primary' | 'regionOfNode' | 'mustDisableSubscriptions'>
  readonly clusterVersion: () => number
  /** Returns true if this machine is without quorum, or the RPO bound has stopped it. */
  readonly isCutOff: () => boolean
  /** Called when the node's state has changed in a way that affects routing. */
  readonly onChange: () => void
}

/** The time that the proxies get to move sessions off a node before its agent closes the remaining ones, in ms. */
const drainNoticeMs = 500

export const agentConfigPath = (dir: string, node: number): string => `${pathsOf(dir).node(node)}/agent.json`

/**
 * Returns the PostgreSQL binaries that a node last ran with, under any release: their directory, null for those that
 * Allwrite installs, or undefined if the node has never run.
 */
export function readLastPgBin(dir: string, node: number): string | null | undefined {
  return readJsonAs(v.pick(agentConfigSchema, ['pgBin']), agentConfigPath(dir, node))?.pgBin
}

export function createNodeSlot(slot: NodeSlotOptions): NodeSlot {
  const { id, cluster, report } = slot
  const name = `n${id}`
  const paths = pathsOf(cluster.dir)
  const directory = paths.node(id)
  const url = urlsOf(cluster).node(id)
  let last: AgentStatus | undefined
  let silence: SilenceWatch | undefined
  /** The number of reports in a row in which the agent was catching up. */
  let catchUpReports = 0
  let postgresPid: number | null = null
  let reported: NodeState = 'down'
  /** The reason why the last agent failed. It is cleared when an agent is ready again. */
  let failure: string | undefined
  /** A ready agent counts as serving until it reports otherwise, because its first status may arrive 500 ms later. */
  let ready = false
  /** The latest progress message of a start that copies from a donor or applies a long part of the journal. */
  let joining: string | undefined
  /** Set while a starting node cannot continue, because its data has diverged. */
  let inconsistent: { readonly rebuildAt?: string | undefined } | undefined
  /** True once the node was asked to stop. No new sessions are routed to it. */
  let stopping = false
  let takenDown = slot.operatorState.stopped.includes(id)
  let draining = slot.operatorState.draining.includes(id)
  let drainTimer: NodeJS.Timeout | undefined
  let { pgBin } = slot

  // An unresponsive server makes the node unresponsive, because reads cannot run and commits wait.
  const silentMs = (): number => Math.max(silence?.ms ?? 0, last?.serverSilentMs ?? 0)

  const state = (): NodeState => {
    if (child.pid === undefined) return 'down'
    if (stopping) return 'stopping'
    if (!last && inconsistent) return 'inconsistent'
    if (!last) return ready ? 'serving' : joining === undefined ? 'starting' : 'joining'
    if (silentMs() >= hungMsMax) return 'hung'
    // After a short stall, the agent delays reads until it has caught up. Clients need not leave for that.
    const isResuming = reported === 'serving' && catchUpReports > 0 && catchUpReports * statusEveryMs < silentMsMax
    const status = isResuming ? 'serving' : last.state
    // If the node would not serve anyway, its reported state is more informative.
    if (!wouldServe(status)) return status
    if (silentMs() >= silentMsMax) return 'silent'
    return slot.isCutOff() ? 'isolated' : status
  }

  const stoppedNow = () => (takenDown && child.pid === undefined ? { stopped: true as const } : {})

  const noteNow = () => last?.note ?? (ready ? undefined : (joining ?? failure))

  /** The node returns by itself after a rebuild, but that may be hours away, so no start waits for it. */
  const inconsistentError = () => new AllwriteError('unavailable', `${name} is inconsistent: ${joining}`)

  const poll = () => {
    const now = state()
    if (now === reported) return
    reported = now
    const note = noteNow()
    report({ event: 'node', id: name, state: now, ...stoppedNow(), ...(note === undefined ? {} : { note }) })
    slot.onChange()
  }

  const onMessage = (message: ChildMessage) => {
    if (message.type === 'progress') {
      if (message.joining || joining !== undefined) joining = message.text
      report({ event: 'progress', node: name, text: message.text })
      inconsistent = message.inconsistent
      if (inconsistent) child.rejectStart(inconsistentError())
    }
    if (message.type === 'fatal') {
      failure = message.message
      report({ event: 'progress', node: name, text: message.message })
    }
    if (message.type === 'ready') {
      ready = true
      failure = undefined
      postgresPid = message.postgresPid
      if (draining) child.send({ type: 'drain', wanted: true })
    }
    const before = handoverStateOf(last)
    if (message.type === 'status') {
      last = message
      catchUpReports = message.state === 'catching_up' ? catchUpReports + 1 : 0
      silence ??= watchSilence(poll, { activity: () => processActivity(child.pid ?? 0), expectedMs: statusEveryMs })
      silence.end()
      postgresPid = message.postgresPid ?? postgresPid
    }
    poll()
    if (handoverStateOf(last) !== before) slot.onChange()
  }

  /** Discards the state that belongs to the previous agent process. */
  const forget = () => {
    silence?.[Symbol.dispose]()
    last = silence = undefined
    ready = false
    joining = undefined
    inconsistent = undefined
    stopping = false
    postgresPid = null
  }

  const child = createChild({
    name,
    program: slot.program,
    build: slot.build,
    config: () => agentConfig(slot, directory, pgBin),
    configPath: agentConfigPath(cluster.dir, id),
    socketPath: socketsIn(slot.runtimeDir).process(name),
    logFile: `${directory}/agent.log`,
    stopBy: 'message',
    // Runs on every launch, because a user may have deleted the directory to have the node rebuilt.
    onLaunch: () => makeNodeDir(cluster.dir, id),
    onMessage,
    onStart: () => {
      forget()
      poll()
    },
    onEnd: (how, wanted) => {
      forget()
      if (wanted) failure = undefined
      else {
        failure ??= how
        report({ event: 'progress', node: name, text: `agent exited unexpectedly (${how}), restarting it` })
      }
      poll()
    },
  })

  let starting: Promise<void> | undefined
  /** Counts stops and kills, so that a start in progress can detect one. */
  let downs = 0

  const startOnce = async () => {
    const before = downs
    takenDown = false
    // An adopted agent already has a running server, which must be left alone.
    if (child.pid === undefined) await stopLeftoverServer(paths.pgData(id))
    if (downs !== before) throw new AllwriteError('cancelled', `the start of ${name} was cancelled`)
    if (inconsistent && !ready) throw inconsistentError()
    await child.start()
  }

  const start = () => {
    starting ??= startOnce().finally(() => (starting = undefined))
    return starting
  }

  const stop = async (withinMs: number, drainMs = 0, stays = false) => {
    downs++
    takenDown = stays
    if (child.pid !== undefined) {
      stopping = true
      // Notify the proxies before the agent.
      poll()
    }
    await child.stop(withinMs, drainMs)
    // A clean shutdown leaves nothing running, but an agent that was killed leaves its server.
    await stopLeftoverServer(paths.pgData(id))
  }

  return {
    id,
    name,
    isFar: false,
    child,
    start,
    stop,
    async restart(withinMs, drainMs, wanted) {
      const stopped = stop(withinMs, drainMs)
      const generation = downs
      await stopped
      if (downs !== generation || child.wanted) {
        throw new AllwriteError('cancelled', `the restart of ${name} was cancelled by another command`)
      }
      pgBin = wanted ?? pgBin
      await start()
    },
    async kill(stays = false) {
      downs++
      takenDown = stays
      await child.kill()
      await stopLeftoverServer(paths.pgData(id), { kill: true })
    },
    async suspend() {
      await child.suspend(0)
      await stopLeftoverServer(paths.pgData(id), { kill: true })
    },
    writeConfig() {
      makeNodeDir(cluster.dir, id)
      child.writeConfig()
    },
    get staysDown() {
      return takenDown
    },
    get state() {
      return state()
    },
    get silentMs() {
      return silentMs()
    },
    get draining() {
      return draining || stopping
    },
    setDraining(wanted) {
      clearTimeout(drainTimer)
      if (draining === wanted) return
      draining = wanted
      slot.onChange()
      // Notify the agent later than the proxies, so that they can move their sessions before it closes them.
      drainTimer = setTimeout(() => child.send({ type: 'drain', wanted }), wanted ? drainNoticeMs : 0)
    },
    get agentStatus() {
      return last
    },
    checkState: poll,
    status(journalPosition) {
      const position = last?.position ?? 0
      const note = noteNow()
      return {
        id: name,
        url,
        state: state(),
        position,
        lag: last ? Math.max(journalPosition - position, 0) : 0,
        lagBytes: last?.lagBytes ?? 0,
        agentPid: child.pid ?? null,
        postgresPid: child.pid === undefined ? null : postgresPid,
        ...(last?.postgresVersion !== undefined && { postgresVersion: last.postgresVersion }),
        sessions: last?.sessions ?? 0,
        draining,
        dataDir: paths.pgData(id),
        ...stoppedNow(),
        ...(inconsistent?.rebuildAt !== undefined && { rebuildAt: inconsistent.rebuildAt }),
        ...(note === undefined ? {} : { note }),
      }
    },
  }
}

function agentConfig(
  { id, cluster, options, runtimeDir, journalSocket, elsewhere, regions, clusterVersion }: NodeSlotOptions,
  nodeDir: string,
  pgBin: string | null,
): AgentConfig {
  const paths = pathsOf(cluster.dir)
  const { members, basePort } = cluster.file
  const far = elsewhere()
  const sockets = socketsIn(runtimeDir)
  const peer = (node: number, nodeFolder: string) => ({
    node: nodeId(node),
    region: regions.regionOfNode(node),
    listenPort: nodePort(basePort, node),
    runtimeDir: sockets.node(node),
    nodeDir: nodeFolder,
  })
  return {
    node: nodeId(id),
    nodes: Math.max(id, ...members, ...far),
    nodesHere: members.length,
    threads: options.threads ?? threadsFor(members.length),
    machine: cluster.file.machine ?? 1,
    clusterVersion: clusterVersion(),
    region: regions.own,
    primaryRegion: regions.primary,
    history: readLineage(cluster.dir)?.branches.length ?? 1,
    mustDisableSubscriptions: regions.mustDisableSubscriptions && regions.own === regions.primary,
    nodeDir,
    pgDataDir: paths.pgData(id),
    templateDir: hasTemplate(cluster.file) ? paths.template : null,
    runtimeDir: sockets.node(id),
    journalSocket,
    peers: [
      ...members.filter((node) => node !== id).map((node) => peer(node, paths.node(node))),
      ...far.map((node) => peer(node, sockets.node(node))),
    ],
    copyRate: options.copyRateBytes,
    slotWal: options.slotWalBytes,
    journalCap: effectiveCapBytes(options.journalCapBytes, options.journalRetainBytes),
    journalSegment: options.journalSegmentBytes ?? segmentBytesDefault,
    backtrackWindow: options.backtrackMs ?? null,
    verifyEvery: options.verifyEveryMs ?? null,
    listenHost,
    publicHost: options.listenNodes ? options.listen : null,
    listenPort: nodePort(cluster.file.basePort, id),
    pgBin,
    appUser,
    ...cluster.secrets,
    database,
    fsync: cluster.file.fsync,
    tlsCert: options.tlsCert,
    tlsKey: options.tlsKey,
    logLevel: options.logLevel,
    logFormat: options.logFormat,
  }
}
