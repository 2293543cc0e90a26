/**
 * A client for another machine's supervisor. It follows the continuous reports on that machine's nodes and sends it
 * commands. The connection goes through a local socket that the link forwards (src/link/).
 *
 * @module
 */
import { connect, type Socket } from 'node:net'
import { oldestClusterVersion } from '../../core/cluster-version.ts'
import { AllwriteError } from '../../core/errors.ts'
import { sendControlRequest } from '../control-socket/client.ts'
import type { ControlResponse, ControlRequest, ControlSuccess, ProgressCallback } from '../control-socket/server.ts'
import { jsonLine, readJsonLines } from '../ipc/json-lines.ts'
import { handoverStateOf } from '../ipc/messages.ts'
import { suspectMs } from '../../liveness/failure-detector.ts'
import { goneMsMin, heartbeatMs, hungMsMax, silentMsMax, unreachableMsMax } from '../../liveness/silence.ts'
import { wouldServe, type MachineDetails, type MachineReport, type NodeReport } from '../model/node-report.ts'
import { historyOf } from '../model/epochs.ts'
import type { MachineStatus, NodeState, NodeStatus } from '../model/status.ts'
import type { Software } from '../model/releases.ts'
import { machineName } from './credentials.ts'
import type { MachineEntry } from '../model/registry.ts'
import { watchMachineSilence, type MachineSilenceOptions } from './machine-silence.ts'

export interface RemoteMachine extends Disposable {
  readonly entry: MachineEntry
  /** True if the machine's supervisor has sent a report within {@link silentMsMax}. */
  readonly isLive: boolean
  /** True if the machine has lost its power or its network (machine-silence.ts). Its nodes count as silent, even while it is live. */
  readonly isLost: boolean
  /** See machine-silence.ts. They are false and 0 for a machine that cannot be lost. */
  readonly isOutOfReach: boolean
  readonly unansweredMs: number
  /** From the latest report, if that is current. */
  readonly unanswered: MachineReport['unanswered']
  /** The time of its latest report or heartbeat, by `performance.now()`. */
  readonly heardMs: number
  /** From the latest report, however old it is. */
  readonly details: MachineDetails | undefined
  /** From its last report, however old that is. */
  readonly proxies: MachineReport['proxies']
  /** From the latest report, however old it is. */
  readonly software: Software | undefined
  /** Undefined unless the machine is live. */
  readonly data: MachineStatus['data']
  /** True if the machine is live, but has begun to shut down. */
  readonly isStopping: boolean
  /** True if the machine has missed a regional failover, or this one has. */
  readonly hasOtherHistory: boolean
  /** Empty unless the machine is live. */
  readonly disruptions: NonNullable<MachineReport['disruptions']>
  /** The machine's peer list, from the latest report. */
  readonly peers: readonly string[] | undefined
  /** From the latest report, unless that is older than {@link hungMsMax}. */
  readonly settings: MachineReport['settings']
  /** The region part of the latest report, and that report's age. */
  readonly region: { readonly report: NonNullable<MachineReport['region']>; readonly ageMs: number } | undefined
  /** Returns the state of a node on that machine. */
  report(node: number): NodeReport
  /** Works like {@link sendRequest}, and returns the result. */
  request(request: ControlRequest, onProgress?: ProgressCallback): Promise<ControlSuccess>
  /**
   * Runs a command on that machine.
   * @throws AllwriteError unavailable with the machine's error text, or if it does not respond
   */
  sendRequest(request: ControlRequest, onProgress: ProgressCallback): Promise<void>
}

export interface RemoteMachineOptions {
  readonly entry: MachineEntry
  /** The local socket that is forwarded to the machine's supervisor. */
  readonly socketPath: string
  readonly urlOf: (node: number) => string
  /** True if the machine is in a different zone from this one. */
  readonly isFar: boolean
  /** Returns the history of this machine's nodes. The nodes of a machine with another history count as down. */
  readonly history: () => string
  /** Returns false if only the length of the machine's silence may count, and not its unanswered handshakes. */
  readonly mayBeLost: () => boolean
  readonly hasMajoritySince: MachineSilenceOptions['hasMajoritySince']
  /** Called when the state of one of the machine's nodes has changed. */
  readonly onChange: () => void
}

/** The delay before the next connection attempt, in ms. */
const againMs = 500

/** The time of three reports, in ms. */
const currentMsMax = 750

/** Changes whenever the time without an answer has a new consequence (reachability.ts). */
const stageOf = (ms: number): string => `${ms >= unreachableMsMax} ${ms >= goneMsMin}`

const unknownSoftware: Software = { release: 'unknown', versionMax: 0, isReady: false }

export const followMachine = (options: RemoteMachineOptions): RemoteMachine => {
  const { entry, socketPath, urlOf, isFar, onChange } = options
  const name = machineName(entry.machine)
  let last: { readonly report: MachineReport; readonly at: number } | undefined
  let software: Software | undefined
  let again: NodeJS.Timeout | undefined
  let isOver = false
  let socket: Socket | undefined
  let openedAt = 0
  let heardMs = -Infinity
  let shown = ''

  const onMessage = (message: unknown): void => {
    // The shape is not validated, because the peer presented a cluster certificate and runs the same or a similar
    // version.
    const answer = message as ControlResponse
    if ('heartbeat' in answer && last !== undefined) hear()
    if (!('report' in answer)) return
    software = { ...unknownSoftware, ...answer.report.software }
    // The start of this machine fails beside such a release (model/releases.ts), so the rest of its report is not read.
    if (software.versionMax < oldestClusterVersion) return
    last = { report: answer.report, at: performance.now() }
    hear()
  }
  const hear = (): void => {
    heardMs = performance.now()
    silence.end()
    poll()
  }
  const open = (): void => {
    openedAt = performance.now()
    const opened = connect({ path: socketPath })
    socket = opened
    opened.once('connect', () => opened.write(jsonLine({ command: 'follow' })))
    opened.on('error', () => undefined)
    readJsonLines(opened, onMessage)
    opened.once('close', () => {
      if (!isOver) again = setTimeout(open, againMs)
    })
  }

  const isOfOtherHistory = (): boolean => historyOf(last?.report.region?.local.epochs ?? []) !== options.history()
  const reportOf = (node: number) => (isOfOtherHistory() ? undefined : last?.report.nodes.find(({ id }) => id === node))
  const isLost = (): boolean => silence.isLost && options.mayBeLost()
  const isSuspect = (): boolean => silence.isSuspect && options.mayBeLost()
  const isOutOfReach = (): boolean => silence.isOutOfReach && options.mayBeLost()
  const unansweredMs = (): number => (last !== undefined && options.mayBeLost() ? silence.unansweredMs : 0)
  const silentMs = (): number => Math.max(silence.ms, isLost() ? silentMsMax : isSuspect() ? suspectMs : 0)
  const stateOf = (node: number): NodeState => {
    const reported = reportOf(node)
    if (reported === undefined || silence.ms >= hungMsMax) return 'down'
    return silentMs() >= silentMsMax && wouldServe(reported.state) ? 'silent' : reported.state
  }
  const poll = (): void => {
    const now = (last?.report.nodes ?? [])
      .map(({ id, draining, word }) => `${id} ${stateOf(id)} ${draining} ${handoverStateOf(word)} ${isSuspect()}`)
      .concat(String(isOutOfReach()), [unansweredMs(), ...Object.values(last?.report.unanswered ?? {})].map(stageOf))
      .join()
    if (now === shown) return
    shown = now
    onChange()
  }
  const onTick = (): void => {
    poll()
    // Reconnect. After a partition, the old connection would deliver its reports late, and later the longer it lasted.
    if (Math.min(performance.now() - openedAt, silence.ms) > hungMsMax) socket?.destroy()
  }
  const silence = watchMachineSilence(entry, { onTick, hasMajoritySince: options.hasMajoritySince })
  open()
  const request: RemoteMachine['request'] = async (sent, onProgress) => {
    const peer = `${name} at ${entry.host}:${entry.port}`
    // The link accepts the connection even if the machine is down, and then closes it.
    const wasSilent = silence.ms >= silentMsMax || last?.report.isStopping === true
    const result = await sendControlRequest(socketPath, sent, onProgress, peer).catch((thrown: unknown) => {
      if (!wasSilent || silence.ms < heartbeatMs) throw thrown
    })
    if (result !== undefined) return result
    throw new AllwriteError('unavailable', `${peer} is not responding`, {
      hint: `Start that machine. If it is lost, run "allwrite remove ${name} --for-good".`,
    })
  }

  return {
    entry,
    get isLive() {
      return last !== undefined && silence.ms < silentMsMax
    },
    get isLost() {
      return isLost()
    },
    get isOutOfReach() {
      return isOutOfReach()
    },
    get unansweredMs() {
      return unansweredMs()
    },
    get unanswered() {
      return last && performance.now() - last.at < currentMsMax ? last.report.unanswered : undefined
    },
    get heardMs() {
      return heardMs
    },
    get data() {
      if (last === undefined || !this.isLive) return undefined
      if (isOfOtherHistory()) return 'incomplete'
      return last.report.data
    },
    get isStopping() {
      return this.isLive && last?.report.isStopping === true
    },
    get hasOtherHistory() {
      return isOfOtherHistory()
    },
    get disruptions() {
      return (this.isLive && last?.report.disruptions) || []
    },
    get proxies() {
      return last?.report.proxies
    },
    get details() {
      return last?.report.details
    },
    get peers() {
      return last?.report.peers
    },
    get software() {
      return software
    },
    get settings() {
      return last && silence.ms < hungMsMax ? last.report.settings : undefined
    },
    get region() {
      return last?.report.region && { report: last.report.region, ageMs: performance.now() - last.at }
    },
    report(id) {
      const reported = reportOf(id)
      const state = stateOf(id)
      const isAway = state === 'down' && reported?.state !== 'down'
      const note = isAway ? `${name} at ${entry.host}:${entry.port} is not responding` : reported?.status.note
      return {
        id,
        name: `n${id}`,
        state,
        silentMs: Math.max(silentMs(), reported?.silentMs ?? 0),
        draining: reported?.draining ?? false,
        agentStatus: reported?.word ?? undefined,
        isFar,
        status(journalPosition) {
          const position = reported?.status.position ?? 0
          return {
            ...(reported?.status ?? unheard),
            id: `n${id}`,
            url: urlOf(id),
            state,
            lag: reported?.word ? Math.max(journalPosition - position, 0) : 0,
            ...(note === undefined ? {} : { note }),
          }
        },
      }
    },
    request,
    sendRequest: async (sent, onProgress) => void (await request(sent, onProgress)),
    [Symbol.dispose]: () => {
      isOver = true
      clearTimeout(again)
      silence[Symbol.dispose]()
      socket?.destroy()
    },
  }
}

/** The status of a node for which no report has arrived yet. */
const unheard: Omit<NodeStatus, 'url' | 'id' | 'state' | 'lag'> = {
  position: 0,
  lagBytes: 0,
  agentPid: null,
  postgresPid: null,
  sessions: 0,
  draining: false,
  dataDir: '',
}
