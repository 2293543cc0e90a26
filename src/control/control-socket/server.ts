/**
 * The supervisor's control socket, which the other commands use. A request is one JSON line. The response consists of
 * progress lines and one result line. The socket is in the private runtime directory, so any process that can open it
 * is treated as the cluster's owner.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { parseNodeName } from '../../core/ids.ts'
import { parseAs } from '../../core/json-schema.ts'
import type { Fields } from '../json.ts'
import { logRequestSchema, type LogRequest, type Page } from '../logs/files.ts'
import { serveLines, type LineError } from '../ipc/line-server.ts'
import type { SwapResult, Registry } from '../model/registry.ts'
import { parseRegionChange, type RegionChange } from '../model/region-requests.ts'
import { parseSettingsRequest, type SettingsRequest } from '../model/settings.ts'
import type { MachineReport } from '../model/node-report.ts'
import type { ClusterStatus } from '../model/status.ts'
import { Followers } from './followers.ts'
import { parseSuccessor, type Successor } from './successor.ts'

/** The operations that commands can request from the supervisor. Long-running ones report their progress. */
export interface ControlTarget {
  status(): ClusterStatus
  /** Shuts down all processes cleanly. A second call waits for the first. */
  stop(): Promise<void>
  /** Resolves if this machine may stop now, and must then stop (disruption/stop.ts). */
  beginStop(): Promise<void>
  /** Resolves when the cluster can serve without this machine, which must then stop (disruption/stop.ts). */
  waitToStop(onProgress: ProgressCallback, gone: Promise<unknown>): Promise<void>
  /** Sends SIGKILL to a node's agent and server. The node is not restarted. */
  killNode(id: number, onProgress: ProgressCallback): Promise<void>
  /** @param isChecked if true, it needs the disruption lease, and refuses to leave other machines without a serving node */
  stopNode(id: number, onProgress: ProgressCallback, isChecked?: boolean): Promise<void>
  /** Starts a node and resolves when it is ready. Resolves immediately if it is already running. */
  startNode(id: number, onProgress: ProgressCallback): Promise<void>
  /** Adds nodes one at a time, and resolves when all of them are serving. */
  addNodes(count: number, onProgress: ProgressCallback): Promise<void>
  /** Removes a node permanently (see operations.ts). */
  removeNode(id: number, onProgress: ProgressCallback): Promise<void>
  /** Permanently removes another machine that was lost, with all its nodes. */
  removeMachine(machine: number, onProgress: ProgressCallback): Promise<void>
  /**
   * Restarts the given nodes, or all running nodes, one at a time.
   * @param lease the ID of the disruption lease, if the caller holds it
   */
  restartNodes(
    ids: readonly number[] | undefined,
    pgBin: string | undefined,
    onProgress: ProgressCallback,
    lease?: string,
  ): Promise<void>
  /**
   * Sends new sessions to other nodes and closes each existing session when its transaction ends. Resolves when all are
   * closed, or after a timeout.
   */
  drainNode(id: number, onProgress: ProgressCallback): Promise<void>
  /** Like {@link drainNode}, but names the sessions that cannot move, and may wait for them first. */
  drainWithTerms(id: number, terms: MoveTerms): Promise<void>
  undrainNode(id: number): Promise<void>
  /** Makes the node the write node of a database, or of all databases, in its region. */
  moveWriteNode(id: number, database: string | undefined, terms: MoveTerms): Promise<void>
  /** Makes the proxies hold back new work, or release it. */
  setPaused(wanted: boolean): Promise<void>
  /**
   * Returns the command line with which another machine joins.
   * @param address the address at which other machines reach this one. If undefined, the stored or a detected one is
   * used.
   */
  makeToken(address: string | undefined): Promise<string>
  /** Returns the command line that starts a remote proxy with a new token. */
  createProxyToken(name: string, address: string | undefined): Promise<string>
  revokeProxyToken(name: string): Promise<void>
  /** Returns a one-time link that logs a browser in to this machine's console. */
  createConsoleLink(): string
  /** Passes on a client's cancel request (cancels.ts). */
  cancelStatement(key: unknown): Promise<void>
  /** Makes the console use the current pg_hba.conf. */
  reloadRules(): Promise<void>
  /** Changes the cluster-wide configuration. For a check, returns the reason if this machine cannot use the settings. */
  configure(request: SettingsRequest, onProgress: ProgressCallback): Promise<string | undefined>
  /** Runs a switchover or a failover and resolves when the new primary region commits, or sets the RPO bound. */
  changeRegions(change: RegionChange, onProgress: ProgressCallback): Promise<void>
  /** Changes the registry on behalf of a machine that does not hold it. */
  swapRegistry(base: Registry, next: Registry): Promise<SwapResult>
  /** Keeps the cluster version from rising. */
  holdVersion(): Promise<void>
  /** Ends the hold, and resolves when the cluster has the version of this supervisor's release. */
  raiseVersion(): Promise<void>
  /**
   * If the supervisor has the successor's build, restarts the processes that do not. Otherwise starts handing over to it.
   * @returns true in the second case
   */
  upgrade(successor: Successor, onProgress: ProgressCallback): Promise<boolean>
  /** Replaces the cluster's CA and its secret, or waits for the rotation that is in progress. */
  rotate(onProgress: ProgressCallback): Promise<void>
  /** Stores the keys of a rotation that another machine has begun. */
  receiveKeys(keys: unknown): Promise<void>
  /** Returns the next page of each log of a machine. */
  readLogs(machine: string, request: LogRequest): Promise<readonly Page[]>
  /** Returns the report that this machine sends to the other machines. */
  report(): MachineReport
}

/** Receives one progress line for the waiting user. */
export type ProgressCallback = (text: string) => void

/** How a command treats the sessions that cannot leave their node. */
export interface MoveTerms {
  readonly sessions: 'wait' | 'end'
  /** The limit of the wait. */
  readonly timeoutMs?: number | undefined
  readonly onProgress: ProgressCallback
  /** Resolves if the operator interrupts the command. */
  readonly gone?: Promise<unknown>
}

export const commands = [
  'status',
  'stop',
  'stop_node',
  'wait_and_stop',
  'kill',
  'start',
  'add',
  'remove',
  'restart',
  'drain',
  'undrain',
  'write-node',
  'pause',
  'resume',
  'token',
  'proxy_token',
  'revoke_proxy_token',
  'follow',
  'console',
  'logs',
  'cancel',
  'reload',
  'rotate',
  'rotation_keys',
  'config',
  'region',
  'registry',
  'hold_version',
  'raise_version',
  'upgrade',
] as const
export type Command = (typeof commands)[number]

/** A request, sent as one line of JSON. */
export interface ControlRequest {
  /** For `stop` and `stop_node`: true unless the operator has forced the command. */
  readonly isChecked?: boolean
  readonly command: Command
  /** The node's name, for commands that apply to one node. */
  readonly node?: string
  /** For `write-node`. */
  readonly database?: string
  /** For `write-node` and `drain`: see {@link MoveTerms}. */
  readonly sessions?: MoveTerms['sessions']
  readonly timeoutMs?: number
  /** For `restart`: the names of the nodes. If absent, all nodes are restarted. */
  readonly nodes?: readonly string[]
  /** For `add`: the number of nodes. */
  readonly count?: number
  /** For `restart`: a directory of PostgreSQL binaries, or `path`. */
  readonly pgBin?: string
  /** For a `restart` that another machine forwards: the ID of its disruption lease. */
  readonly lease?: string
  /** For `token`: the address at which other machines reach this one. */
  readonly address?: string
  /** For `proxy_token` and `revoke_proxy_token`. */
  readonly name?: string
  /** For `logs`. */
  readonly machine?: string
  readonly logs?: LogRequest
  /** For `config`. */
  readonly config?: SettingsRequest
  /** For `region`. */
  readonly change?: RegionChange
  /** For `registry`: the expected version and its replacement. */
  readonly swap?: { readonly base: Registry; readonly next: Registry }
  /** For `cancel`. */
  readonly key?: unknown
  /** For `rotation_keys`. */
  readonly keys?: object
  /** For `upgrade`. */
  readonly successor?: Successor
}

/** One response line. Any number of progress lines, or reports and heartbeats for `follow`, precede the final line with `ok`. */
export type ControlResponse =
  | { readonly progress: string }
  | { readonly report: MachineReport }
  | { readonly heartbeat: true }
  | ControlResult

export type ControlResult =
  | {
      readonly ok: true
      readonly status: ClusterStatus
      /** For `token`: the join command. */
      readonly token?: string
      /** For `console`: the one-time link. */
      readonly link?: string
      /** For `config`: the reason why the machine cannot use the settings that it was asked to check. */
      readonly rejection?: string
      /** For `logs`. */
      readonly pages?: readonly Page[]
      /** For `registry`. */
      readonly swapped?: SwapResult
      /** For `upgrade`: true if the supervisor is about to be replaced. */
      readonly isHandingOver?: boolean
    }
  | { readonly ok: false; readonly error: LineError }

export type ControlSuccess = Extract<ControlResult, { ok: true }>

/** Listens on `path`. Replacing a socket left by a killed predecessor is safe, because the cluster's lock is held. */
export const serveControl = (path: string, controlled: ControlTarget): Promise<AsyncDisposable> => {
  const followers = new Followers(() => controlled.report())
  return serveLines(path, async (request, client) => {
    if (request['command'] === 'token' || request['command'] === 'proxy_token') {
      const address = optionalText(request['address'])
      const token = await (request['command'] === 'token'
        ? controlled.makeToken(address)
        : controlled.createProxyToken(String(request['name']), address))
      return { status: controlled.status(), token }
    }
    if (request['command'] === 'console') return { status: controlled.status(), link: controlled.createConsoleLink() }
    if (request['command'] === 'logs') {
      const logs = parseAs(logRequestSchema, request['logs'], 'invalid request for logs')
      return { pages: await controlled.readLogs(String(request['machine']), logs), status: controlled.status() }
    }
    if (request['command'] === 'registry') {
      // Only another supervisor of the cluster sends this request.
      const { base, next }: NonNullable<ControlRequest['swap']> = JSON.parse(JSON.stringify(request['swap']))
      return { swapped: await controlled.swapRegistry(base, next), status: controlled.status() }
    }
    const onProgress = (progress: string) => client.send({ progress })
    if (request['command'] === 'upgrade') {
      const isHandingOver = await controlled.upgrade(parseSuccessor(request['successor']), onProgress)
      return { isHandingOver, status: controlled.status() }
    }
    if (request['command'] === 'config') {
      const rejection = await controlled.configure(parseSettingsRequest(request['config']), onProgress)
      return { rejection, status: controlled.status() }
    }
    if (request['command'] === 'follow') await followers.serve(client)
    else await run(request, controlled, onProgress, client.gone)
    return { status: controlled.status() }
  })
}

async function run(
  request: Fields,
  controlled: ControlTarget,
  onProgress: ProgressCallback,
  gone: Promise<unknown>,
): Promise<void> {
  const { node, nodes, count, pgBin, lease, database, sessions, timeoutMs, isChecked } = request
  const terms: MoveTerms = {
    sessions: sessions === 'end' ? 'end' : 'wait',
    timeoutMs: typeof timeoutMs === 'number' ? timeoutMs : undefined,
    onProgress,
    gone,
  }
  const command = commands.find((known) => known === request['command'])
  switch (command) {
    case 'status':
      return
    case 'wait_and_stop':
    case 'stop':
      if (command === 'wait_and_stop') await controlled.waitToStop(onProgress, gone)
      else if (isChecked === true) await controlled.beginStop()
      // Not awaited, because stopping closes the socket that carries the response.
      return void setImmediate(() => void controlled.stop().catch(() => undefined))
    case 'stop_node':
      return controlled.stopNode(nodeOf(node), onProgress, isChecked === true)
    case 'kill':
      return controlled.killNode(nodeOf(node), onProgress)
    case 'start':
      return controlled.startNode(nodeOf(node), onProgress)
    case 'add':
      return controlled.addNodes(typeof count === 'number' && count >= 1 ? count : 1, onProgress)
    case 'remove': {
      const machine = /^m([1-9]\d*)$/.exec(String(node))?.[1]
      return machine === undefined
        ? controlled.removeNode(nodeOf(node), onProgress)
        : controlled.removeMachine(Number(machine), onProgress)
    }
    case 'drain':
      // A machine that forwards the command has already dealt with the sessions.
      return sessions === undefined
        ? controlled.drainNode(nodeOf(node), onProgress)
        : controlled.drainWithTerms(nodeOf(node), terms)
    case 'undrain':
      return controlled.undrainNode(nodeOf(node))
    case 'write-node':
      return controlled.moveWriteNode(nodeOf(node), optionalText(database), terms)
    case 'pause':
    case 'resume':
      return controlled.setPaused(command === 'pause')
    case 'restart': {
      const ids = Array.isArray(nodes) ? nodes.map(nodeOf) : undefined
      return controlled.restartNodes(ids, optionalText(pgBin), onProgress, optionalText(lease))
    }
    case 'cancel':
      return controlled.cancelStatement(request['key'])
    case 'reload':
      return controlled.reloadRules()
    case 'rotate':
      return controlled.rotate(onProgress)
    case 'rotation_keys':
      return controlled.receiveKeys(request['keys'])
    case 'region':
      return controlled.changeRegions(parseRegionChange(request['change']), onProgress)
    case 'hold_version':
      return controlled.holdVersion()
    case 'raise_version':
      return controlled.raiseVersion()
    case 'revoke_proxy_token':
      return controlled.revokeProxyToken(String(request['name']))
    case 'proxy_token':
    case 'upgrade':
    case 'config':
    case 'registry':
    case 'console':
    case 'logs':
    case 'token':
    case 'follow':
    case undefined:
      throw new AllwriteError('protocol', `unknown command ${JSON.stringify(request['command'])}`)
  }
}

const optionalText = (value: unknown): string | undefined => (typeof value === 'string' ? value : undefined)

function nodeOf(text: unknown): number {
  const node = typeof text === 'string' ? parseNodeName(text) : undefined
  if (node === undefined) throw new AllwriteError('configuration', `invalid node name: ${JSON.stringify(text)}`)
  return node
}
