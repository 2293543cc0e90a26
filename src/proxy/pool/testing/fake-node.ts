/**
 * Scripted nodes for the pool's tests. They implement the protocol, including login, and simulate transactions,
 * settings and per-connection commit counts as far as the pool depends on them. `INSERT x` writes x and `SELECT x`
 * returns x. Any other statement returns its first word as the command tag.
 *
 * @module
 */
import { once } from 'node:events'
import { connect, createServer, type AddressInfo, type Server, type Socket } from 'node:net'
import { authenticate } from '../../../login/authenticate.ts'
import { createByteReader } from '../../../login/byte-reader.ts'
import { loginToServer } from '../../../login/server-login.ts'
import { closeChannel, openChannel, readOpening } from '../../../login/login-channel.ts'
import { agentGreeting } from '../../../wire/pgwire/agent-greeting.ts'
import { errorResponse } from '../../../wire/pgwire/errors.ts'
import { FrameScanner, frontendRules, poolRules } from '../../../wire/pgwire/frames.ts'
import { backendKeyData, parameterStatus, startupMessage } from '../../../wire/pgwire/login-messages.ts'
import {
  bindComplete,
  closeComplete,
  commandComplete,
  dataRow,
  dataRowOfText,
  noData,
  parseComplete,
  readBind,
  readParse,
  readQuery,
  readTarget,
  readyForQuery,
  rowDescription,
} from '../../../wire/pgwire/messages.ts'
import { readPlacement } from '../../../wire/pgwire/placement.ts'
import { reportMessage, type SessionChange } from '../../../wire/pgwire/report.ts'
import { createThrottle } from '../../../login/throttle.ts'
import { defaultRules } from '../../../wire/hba/rules.ts'
import { keysOfPassword, verifierOfPassword } from '../../../wire/pgwire/scram-client.ts'
import type { EndpointRoutes } from '../../contract.ts'
import { CommitProgress } from '../connections/commit-progress.ts'
import { fixedRoutes } from './fixed-routes.ts'

export const password = 'secret'
const salt = Buffer.alloc(16, 1)
const iterations = 4096
const verifier = verifierOfPassword(password, salt, iterations)
const roleRecordOf = (superuser: boolean): string =>
  JSON.stringify({
    verifier,
    oid: 20_000,
    can_login: true,
    expired: false,
    connection_limit: -1,
    superuser,
    member_of: [],
    database: {
      oid: '5',
      allowsConnections: true,
      mayConnect: true,
      admitsProxies: true,
      connectionLimit: -1,
      defaults: [],
    },
  })

/** The verifier's salt is known, so hashing the password once is enough for any number of clients. */
const clientKeys = keysOfPassword(password, salt, iterations)

/** Logs in to an endpoint in front of scripted nodes. Returns the socket, paused and without listeners. */
export async function loginAtFakes(port: number): Promise<Socket> {
  const socket = connect({ host: '127.0.0.1', port, noDelay: true })
  const reader = createByteReader(socket)
  socket.write(
    startupMessage([
      ['user', 'app'],
      ['database', 'postgres'],
    ]),
  )
  await loginToServer(socket, reader, { kind: 'keys', ...clientKeys })
  reader.release()
  return socket
}

/** The options of a pool in front of scripted nodes, except for routes, settings and log. */
export const fakePool = () => ({
  host: '127.0.0.1',
  port: 0,
  keys: {
    password,
    vouchKey: () => Buffer.alloc(32, 2),
    sealKey: Buffer.alloc(32, 2),
    mockSecret: Buffer.alloc(32, 3),
  },
  database: 'postgres',
  rules: defaultRules,
  reload: () => Promise.resolve(),
  throttle: createThrottle(),
  progress: new CommitProgress(),
})

export const announcement = (count: number, response: readonly Buffer[]): Buffer =>
  reportMessage({ announcement: { count, response: Buffer.concat(response).toString('base64') } })

/** The state that all nodes share. */
class FakeCluster {
  /** Committed writes, in order. */
  readonly ledger: string[] = []
  readonly connections = new Map<string, number>()
  readonly closed = new Set<string>()
  /** Databases to which logins fail. */
  readonly dropped = new Set<string>()
  /** Whether all roles are superusers. */
  superuser = true
}

/**
 * Called before each statement. `die` kills the node before the statement runs, and `die after` kills it after the
 * statement has run but before it responds. `conflict` fails the statement with 40001, and `hang` never responds.
 * `disconnect` closes only this connection.
 */
export type Script = (
  text: string,
  session: FakeSession,
) => 'die' | 'disconnect' | 'die after' | 'conflict' | 'hang' | Buffer | undefined

export class FakeNode {
  readonly number: number
  readonly cluster: FakeCluster
  readonly sessions = new Set<FakeSession>()
  /** The SQL strings run by all sessions except the pool's control connections. */
  readonly texts: string[] = []
  /** The highest position that a placement has told this node to wait for. */
  awaited = 0
  script: Script = () => undefined
  /** The script for the pool's control connections. */
  ownScript: Script = () => undefined
  /** Fails the next batch before its first message, as an agent does if a cancel ends its wait. */
  cancelsNextBatch = false
  #server = this.#newServer()
  readonly #sockets = new Set<Socket>()
  #serial = 0
  /** 0 until the node listens. */
  port = 0

  constructor(number: number, cluster: FakeCluster) {
    this.number = number
    this.cluster = cluster
  }

  async listen(): Promise<void> {
    this.#server.listen(this.port, '127.0.0.1')
    await once(this.#server, 'listening')
    this.port = (this.#server.address() as AddressInfo).port
  }

  get listening(): boolean {
    return this.#server.listening
  }

  /** Restarts the node on the same port after `kill`. */
  async restart(): Promise<void> {
    this.#server = this.#newServer()
    await this.listen()
  }

  #newServer(): Server {
    return createServer({ noDelay: true }, (socket) => void this.#serve(socket))
  }

  /** Simulates kill -9 of the agent: the node sends nothing more and accepts no connections. */
  kill(): void {
    this.#server.close()
    for (const session of this.sessions) session.dead = true
    // Data that a process has already written is still delivered after it dies.
    for (const socket of this.#sockets) socket.destroySoon()
  }

  async #serve(socket: Socket): Promise<void> {
    this.#sockets.add(socket)
    socket.on('error', () => undefined)
    socket.on('close', () => this.#sockets.delete(socket))
    const channel = openChannel(socket)
    try {
      const opening = await readOpening(channel, undefined)
      if (opening.kind !== 'startup') {
        closeChannel(channel)
        return
      }
      await authenticate(channel, opening.user, {
        role: {
          verifier,
          oid: 20_000,
          canLogin: true,
          expired: false,
          connectionLimit: -1,
          superuser: true,
          memberOf: [],
        },
        wrongCertificate: false,
        mockSecret: Buffer.alloc(32),
      })
      if (this.cluster.dropped.has(opening.database)) {
        socket.end(errorResponse({ severity: 'FATAL', sqlState: '3D000', message: 'database does not exist' }))
        return
      }
      const parameters = new Map(opening.settings)
      const session = new FakeSession(this, socket, parameters, ++this.#serial)
      this.sessions.add(session)
      socket.on('close', () => this.sessions.delete(session))
      const rules = parameters.has('allwrite.connection') ? poolRules : frontendRules
      const scanner = new FrameScanner(rules, (type, buffer, start, end) =>
        session.take(String.fromCharCode(type), buffer.subarray(start, end)),
      )
      const leftover = channel.reader.release()
      socket.on('data', (chunk: Buffer) => scanner.push(chunk))
      if (leftover.length > 0) scanner.push(leftover)
      socket.resume()
    } catch {
      socket.destroy()
    }
  }
}

export class FakeSession {
  readonly node: FakeNode
  readonly parameters: ReadonlyMap<string, string>
  readonly settings = new Map<string, string>()
  readonly statements = new Map<string, string>()
  /** The pin reasons that the state query returns in addition to settings. */
  readonly pins = new Set<string>()
  status: 'I' | 'T' | 'E' = 'I'
  /** The RowDescription of the single column that every result has. */
  description = describe('v')
  readonly socket: Socket
  readonly #id: string
  readonly #touches: boolean
  /** True if the session's node was killed. */
  dead = false
  #writes: string[] = []
  #bound = ''
  #skips = false

  constructor(node: FakeNode, socket: Socket, parameters: ReadonlyMap<string, string>, serial: number) {
    this.node = node
    this.parameters = parameters
    this.socket = socket
    this.#id = parameters.get('allwrite.connection') ?? ''
    this.#touches = parameters.has('allwrite.connection')
    this.send(
      ...reported,
      ...(this.#touches ? agentGreeting(0) : []).map(([name, value]) => parameterStatus(name, value)),
      parameterStatus('application_name', parameters.get('application_name') ?? ''),
      backendKeyData(serial, Buffer.alloc(4, serial)),
      readyForQuery(status('I')),
    )
  }

  send(...frames: readonly Buffer[]): void {
    this.socket.write(Buffer.concat(frames.map((frame) => withTableOid(frame, ownOids + this.node.number))))
  }

  take(type: string, frame: Buffer): void {
    if (type === 'o') this.node.awaited = Math.max(this.node.awaited, readPlacement(frame).seen)
    // The lower-case messages of a pool have no response.
    if (this.dead || 'amorvw'.includes(type)) return
    if (type === 'Q') this.#query(readQuery(frame).toString())
    else if (type === 'S') {
      this.#skips = false
      this.#settle()
    } else if (!this.#skips) this.#extended(type, frame)
  }

  #query(text: string): void {
    this.statements.delete('')
    const answer = this.#run(text)
    if (answer === undefined) return
    this.send(answer)
    this.#settle()
  }

  /** Sends ReadyForQuery. Outside a transaction block, commits pending writes first. */
  #settle(): void {
    if (this.status === 'I') {
      this.#announce(Buffer.alloc(0))
      this.#commit()
    }
    this.send(readyForQuery(status(this.status)))
  }

  /** Announces the response, as an agent does before it submits a transaction. */
  #announce(answer: Buffer): void {
    const count = this.node.cluster.connections.get(this.#id)
    if (this.#writes.length === 0 || count === undefined) return
    this.send(announcement(count + 1, [answer]))
  }

  #commit(): void {
    const writes = this.#writes
    this.#writes = []
    if (writes.length === 0) return
    const { cluster } = this.node
    const count = cluster.connections.get(this.#id)
    if (this.#id !== '' && (count === undefined || cluster.closed.has(this.#id)))
      throw new Error('an abandoned connection must not commit')
    if (count !== undefined) {
      cluster.connections.set(this.#id, count + 1)
      this.send(reportMessage({ commits: count + 1 }))
    }
    cluster.ledger.push(...writes)
  }

  #extended(type: string, frame: Buffer): void {
    if (this.node.cancelsNextBatch) {
      this.node.cancelsNextBatch = false
      return this.#fail('57014', 'canceling statement due to user request')
    }
    if (type === 'P') {
      const { name, sql } = readParse(frame)
      if (name !== '' && this.statements.has(name))
        return this.#fail('42P05', `prepared statement "${name}" already exists`)
      this.statements.set(name, sql.toString())
      this.send(parseComplete)
    } else if (type === 'B') {
      const text = this.statements.get(readBind(frame).statement)
      if (text === undefined) return this.#fail('26000', 'prepared statement does not exist')
      this.#bound = text
      this.send(bindComplete)
    } else if (type === 'C') {
      const { kind, name } = readTarget(frame)
      if (kind === 'S') this.statements.delete(name)
      this.send(closeComplete)
    } else if (type === 'D') {
      const { kind, name } = readTarget(frame)
      const text = kind === 'P' ? this.#bound : (this.statements.get(name) ?? '')
      const columns = /^(?:SELECT|SHOW)/i.test(text) ? this.description : noData
      this.send(...(kind === 'S' ? [noParameters, columns] : [columns]))
    } else if (type === 'E') {
      const answer = this.#run(this.#bound, withoutDescription)
      if (answer) this.send(withoutDescription(answer))
    }
    return undefined
  }

  #fail(sqlState: string, message: string): void {
    this.#skips = true
    this.send(this.#error(sqlState, message))
  }

  #error(sqlState: string, message: string): Buffer {
    if (this.status === 'T') this.status = 'E'
    this.#writes = []
    return errorResponse({ severity: 'ERROR', sqlState, message })
  }

  /** Runs a statement. Returns undefined if there is no response. */
  #run(text: string, part = (answer: Buffer): Buffer => answer): Buffer | undefined {
    const { node } = this
    if (this.#touches) node.texts.push(text)
    const scripted = this.#touches ? node.script(text, this) : node.ownScript(text, this)
    if (scripted === 'die') {
      node.kill()
      return undefined
    }
    if (scripted === 'disconnect') return void this.socket.destroy()
    if (scripted === 'hang') return undefined
    if (Buffer.isBuffer(scripted)) return scripted
    if (scripted === 'conflict') {
      const error = this.#error('40001', 'could not serialize access due to concurrent update on another node')
      if (text === 'COMMIT') this.status = 'I'
      return error
    }
    const answer = this.#answer(text)
    if (scripted === 'die after') {
      if (this.status === 'I') {
        this.#announce(part(answer))
        this.#commit()
      }
      node.kill()
      return undefined
    }
    return answer
  }

  #answer(text: string): Buffer {
    const [first = '', second = ''] = text.replace(/;\s*$/, '').split(/\s+/)
    const word = first.toUpperCase()
    if (this.status === 'E' && word !== 'ROLLBACK' && word !== 'COMMIT')
      return this.#error('25P02', 'current transaction is aborted')
    const opened = /allwrite\.open_connection\('(\w+)'\)/.exec(text)?.[1]
    if (opened !== undefined) {
      this.node.cluster.connections.set(opened, 0)
      return row('', 'SELECT 1')
    }
    const closed = /allwrite\.close_connections\('\{([\w,]+)\}'\)/.exec(text)?.[1]?.split(',')
    if (closed !== undefined) {
      const { connections, closed: all } = this.node.cluster
      for (const id of closed) all.add(id)
      const rows = closed.map((id) => dataRow([id, String(connections.get(id))]))
      return Buffer.concat([...rows, commandComplete('SELECT 1')])
    }
    if (text.includes('role_record')) return rowOf([roleRecordOf(this.node.cluster.superuser)], 'SELECT 1')
    if (text.includes('left_in_session')) return this.#stateRows()
    if (text.includes('1 / 0')) return this.#error('22012', 'division by zero')
    switch (word) {
      case 'BEGIN':
        this.status = 'T'
        return commandComplete('BEGIN')
      case 'COMMIT': {
        const failed = this.status === 'E'
        this.status = 'I'
        if (!failed) this.#commit()
        return commandComplete(failed ? 'ROLLBACK' : 'COMMIT')
      }
      case 'ROLLBACK':
        this.status = 'I'
        this.#writes = []
        return commandComplete('ROLLBACK')
      case 'INSERT':
        this.#writes.push(second)
        return commandComplete('INSERT 0 1')
      case 'SET': {
        const [, name = '', value = ''] = /^SET "?([\w.]+)"? (?:TO|=) '?([^']*)'?$/i.exec(text) ?? []
        if (name !== 'seed') this.settings.set(name, value)
        return this.#touched(`setting ${name}`, commandComplete('SET'))
      }
      case 'RESET':
        this.settings.delete(second.replaceAll('"', ''))
        return this.#touched(`setting ${second}`, commandComplete('RESET'))
      case 'SHOW':
        return row(this.settings.get(second) ?? '', 'SHOW')
      case 'PIN':
        this.pins.add(text.slice(4))
        return this.#touched('code', commandComplete('PIN'))
      case 'DISCARD':
        if (second === 'ALL') {
          this.settings.clear()
          this.statements.clear()
          this.pins.clear()
        }
        return this.#touched(`discard ${second.toLowerCase()}`, commandComplete(`DISCARD ${second}`))
      case 'SELECT':
        return row(second, 'SELECT 1')
      default:
        return commandComplete(word)
    }
  }

  #touched(change: SessionChange, answer: Buffer): Buffer {
    return this.#touches ? Buffer.concat([reportMessage({ change }), answer]) : answer
  }

  #stateRows(): Buffer {
    const rows = [...this.settings].map(([name, value]) => dataRow(['s', name, value]))
    for (const pin of this.pins) rows.push(dataRow(['p', pin, null]))
    return Buffer.concat([...rows, dataRow(['role', 'none', 'app']), commandComplete(`SELECT ${rows.length + 1}`)])
  }
}

/** Table OIDs differ between nodes. */
const ownOids = 20_000

/** Sets the table OID in a response that begins with a single-column RowDescription. */
function withTableOid(answer: Buffer, oid: number): Buffer {
  if (answer[0] !== 0x54) return answer
  const copy = Buffer.from(answer)
  copy.writeUInt32BE(oid, copy.indexOf(0, 7) + 1)
  return copy
}

/** Together with `application_name`, the parameters that PostgreSQL reports (GUC_REPORT in guc_tables.c). */
const reported = Object.entries({
  server_version: '18.4',
  server_encoding: 'UTF8',
  client_encoding: 'UTF8',
  DateStyle: 'ISO, MDY',
  IntervalStyle: 'postgres',
  TimeZone: 'Etc/UTC',
  integer_datetimes: 'on',
  standard_conforming_strings: 'on',
  is_superuser: 'on',
  session_authorization: 'app',
  search_path: '"$user", public',
  default_transaction_read_only: 'off',
  in_hot_standby: 'off',
  scram_iterations: '4096',
}).map(([name, value]) => parameterStatus(name, value))

const status = (letter: string): number => letter.charCodeAt(0)
const row = (value: string, tag: string): Buffer =>
  Buffer.concat([describe('v'), dataRowOfText(value), commandComplete(tag)])

/** Builds a RowDescription with one text column. */
export const describe = (name: string): Buffer => rowDescription([{ name, type: 25, size: -1 }])

const noParameters = Buffer.from('t\0\0\0\x06\0\0', 'latin1')

/** Removes the RowDescription, which a response to Execute does not have. */
const withoutDescription = (answer: Buffer): Buffer =>
  answer[0] === 0x54 ? answer.subarray(1 + answer.readUInt32BE(1)) : answer

const rowOf = (columns: readonly (string | null)[], tag: string): Buffer =>
  Buffer.concat([dataRow(columns), commandComplete(tag)])

/** Starts a cluster of nodes 1 to `count`, with routes that prefer node 1 while it is alive. */
export async function fakeCluster(count: number) {
  const cluster = new FakeCluster()
  const nodes = Array.from({ length: count }, (_, index) => new FakeNode(index + 1, cluster))
  for (const node of nodes) await node.listen()
  const fixed = fixedRoutes(nodes.map(({ number, port }) => ({ node: number, host: '127.0.0.1', port })))
  const dead = new Set<number>()
  const routes: EndpointRoutes = {
    ...fixed,
    pick: (avoid) => {
      const left = nodes.filter(({ number }) => !avoid.has(number))
      // Rank a failed node last instead of excluding it, because the failure may be reported after it has restarted.
      const next = left.find(({ number }) => !dead.has(number)) ?? left[0]
      return next && fixed.find(next.number)
    },
    failed: ({ node: number }) => {
      // A failed attempt may be reported after the node has restarted.
      if (!node(number).listening) dead.add(number)
    },
  }
  const restart = async (number: number): Promise<void> => {
    await node(number).restart()
    dead.delete(number)
  }
  const node = (number: number): FakeNode => {
    const found = nodes[number - 1]
    if (found === undefined) throw new Error(`there is no node ${number}`)
    return found
  }
  return {
    cluster,
    node,
    routes,
    restart,
    [Symbol.asyncDispose]: () => {
      for (const one of nodes) one.kill()
      return Promise.resolve()
    },
  }
}
