/**
 * The supervisor's socket for the other commands: one JSON line in, lines of progress and one with the result back. It lies in the private runtime
 * folder: whoever can open it is the cluster's owner.
 *
 * @module
 */
import { AllwriteError } from '../core/errors.ts'
import { parseNodeName } from '../core/ids.ts'
import type { Fields } from './json.ts'
import { serveLines, type Asker, type LineError } from './line-server.ts'
import type { MachineReport } from './node-report.ts'
import type { ClusterStatus } from './status.ts'

/** What the commands may ask of the supervisor. What takes long says its steps. */
export interface Controlled {
  status(): ClusterStatus
  /** Orderly and complete; the second call waits for the first. */
  stop(): Promise<void>
  /** SIGKILL to a node's agent and server; it stays down. */
  killNode(id: number, tell: Tell): Promise<void>
  stopNode(id: number, tell: Tell): Promise<void>
  /** Resolves when it is ready again; at once if it runs. */
  startNode(id: number, tell: Tell): Promise<void>
  /** One after the other; resolves when all serve. */
  addNodes(count: number, tell: Tell): Promise<void>
  /** For good: see operations.ts. */
  removeNode(id: number, tell: Tell): Promise<void>
  /** Another machine that is gone, with all its nodes, for good. */
  removeMachine(machine: number, tell: Tell): Promise<void>
  /** One after the other; those named, or all that run. */
  restartNodes(ids: readonly number[] | undefined, pgBin: string | undefined, tell: Tell): Promise<void>
  /** New sessions go elsewhere, and those that are there end with their transactions; resolves when all have, or after a while. */
  drainNode(id: number, tell: Tell): Promise<void>
  undrainNode(id: number): Promise<void>
  /** Proxies hold new work back, or let it go. */
  setPaused(wanted: boolean): Promise<void>
  /**
   * The line by which another machine joins.
   * @param address under which others reach this one; undefined: as before, or as is found out
   */
  makeToken(address: string | undefined): Promise<string>
  /** What this machine tells the others. */
  report(): MachineReport
}

/** Takes a line for the person who waits. */
export type Tell = (text: string) => void

export const commands = [
  'status',
  'stop',
  'stop_node',
  'kill',
  'start',
  'add',
  'remove',
  'restart',
  'drain',
  'undrain',
  'pause',
  'resume',
  'token',
  'follow',
] as const
export type Command = (typeof commands)[number]

/** One line of JSON. */
export interface ControlRequest {
  readonly command: Command
  /** For the commands on one node: its name. */
  readonly node?: string
  /** `restart`: names; absent: all. */
  readonly nodes?: readonly string[]
  /** `add`. */
  readonly count?: number
  /** `restart`: a folder of PostgreSQL programs, or `path`. */
  readonly pgBin?: string
  /** `token`. */
  readonly address?: string
}

/** Any number of lines with progress, or with reports for who follows, then one with `ok`. */
export type ControlAnswer = { readonly progress: string } | { readonly report: MachineReport } | ControlResult

export type ControlResult =
  | {
      readonly ok: true
      readonly status: ClusterStatus
      /** `token`: the line. */
      readonly token?: string
    }
  | { readonly ok: false; readonly error: LineError }

/** How often who follows hears how the nodes are, ms. */
const reportEveryMs = 250

/** Listens at `path`; a socket that a killed predecessor left there is replaced (we hold the cluster's lock). */
export const serveControl = (path: string, controlled: Controlled): Promise<AsyncDisposable> =>
  serveLines(path, async (request, asker) => {
    if (request['command'] === 'token') {
      const { address } = request
      const token = await controlled.makeToken(typeof address === 'string' ? address : undefined)
      return { status: controlled.status(), token }
    }
    if (request['command'] === 'follow') await follow(controlled, asker)
    else await run(request, controlled, (progress) => asker.send({ progress }))
    return { status: controlled.status() }
  })

async function follow(controlled: Controlled, { send, gone }: Asker): Promise<void> {
  const tell = () => send({ report: controlled.report() })
  tell()
  const timer = setInterval(tell, reportEveryMs)
  await gone
  clearInterval(timer)
}

async function run(request: Fields, controlled: Controlled, tell: Tell): Promise<void> {
  const { node, nodes, count, pgBin } = request
  const command = commands.find((known) => known === request['command'])
  switch (command) {
    case 'status':
      return
    case 'stop':
      // Not awaited: the socket that would carry the answer is closed by it. The client waits for the process to end.
      setImmediate(() => void controlled.stop().catch(() => undefined))
      return
    case 'stop_node':
      return controlled.stopNode(nodeOf(node), tell)
    case 'kill':
      return controlled.killNode(nodeOf(node), tell)
    case 'start':
      return controlled.startNode(nodeOf(node), tell)
    case 'add':
      return controlled.addNodes(typeof count === 'number' && count >= 1 ? count : 1, tell)
    case 'remove': {
      const machine = /^m([1-9]\d*)$/.exec(String(node))?.[1]
      return machine === undefined
        ? controlled.removeNode(nodeOf(node), tell)
        : controlled.removeMachine(Number(machine), tell)
    }
    case 'drain':
      return controlled.drainNode(nodeOf(node), tell)
    case 'undrain':
      return controlled.undrainNode(nodeOf(node))
    case 'pause':
    case 'resume':
      return controlled.setPaused(command === 'pause')
    case 'restart': {
      const ids = Array.isArray(nodes) ? nodes.map(nodeOf) : undefined
      return controlled.restartNodes(ids, typeof pgBin === 'string' ? pgBin : undefined, tell)
    }
    case 'token':
    case 'follow':
    case undefined:
      throw new AllwriteError('protocol', `unknown command ${JSON.stringify(request['command'])}`)
  }
}

function nodeOf(text: unknown): number {
  const node = typeof text === 'string' ? parseNodeName(text) : undefined
  if (node === undefined) throw new AllwriteError('configuration', `no node is named ${JSON.stringify(text)}`)
  return node
}
