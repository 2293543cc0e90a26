/**
 * Implements the admin console's view of one thread's pool, and its control operations (joint-controls.ts).
 *
 * @module
 */
import type { Socket } from 'node:net'
import { TLSSocket } from 'node:tls'
import { AllwriteError } from '../../core/errors.ts'
import type { ThreadPlace } from '../../threads/group.ts'
import {
  adminName,
  type ClientEntry,
  type Console,
  type Controls,
  type ServerEntry,
  type SettingEntry,
  type Snapshot,
} from '../admin/index.ts'
import type { EndpointRoutes } from '../contract.ts'
import type { Contention } from './conflicts/contention.ts'
import type { Connections, PoolKey } from './connections/connections.ts'
import type { ServerConnection } from './connections/server-connection.ts'
import { namedCount } from './statements/statements.ts'
import type { PooledSession } from './session/session.ts'
import {
  connectionsMax,
  defaultSettings,
  isChangeable,
  isSettingName,
  setFromText,
  settingText,
  type RunningSettings,
} from './settings.ts'
import type { TrafficRegistry } from './traffic.ts'

export interface AdministrationOptions {
  readonly routes: EndpointRoutes
  readonly connections: Connections
  readonly sessions: ReadonlyMap<PooledSession, string>
  readonly traffics: TrafficRegistry
  readonly contention: Contention
  readonly settings: RunningSettings
  readonly siblings: ThreadPlace
  readonly host: string
  readonly port: number
  readonly clientsMax: number
  /** All accepted sockets, whether or not they have logged in. */
  readonly sockets: ReadonlySet<Socket>
  readonly consoles: ReadonlySet<Console>
}

export class Administration implements Omit<Controls, 'reload'> {
  readonly #options: AdministrationOptions
  readonly #disabled = new Set<string>()
  readonly #ids = new WeakMap<object, number>()
  #lastId = 0

  constructor(options: AdministrationOptions) {
    this.#options = options
  }

  /** @throws AllwriteError if the database is disabled for new clients */
  checkDatabaseEnabled(database: string): void {
    if (this.#disabled.has(database))
      throw new AllwriteError('unavailable', `database does not allow connections: ${database}`, {
        hint: 'An administrator has disabled the database on this endpoint.',
      })
  }

  snapshot(): Snapshot {
    const { connections, sessions, traffics, settings, consoles, sockets, routes, port } = this.#options
    const clock = { now: Date.now(), monotonic: performance.now() }
    const { pausedDatabases: held } = connections
    const isOpening = (user: string, database: string): number =>
      connections.opening.filter((poolKey) => poolKey.user === user && poolKey.database === database).length
    const users = new Map<ServerConnection, PooledSession>()
    for (const session of sessions.keys()) if (session.server) users.set(session.server, session)
    return {
      now: clock.now,
      port,
      paused: routes.paused || held.has(undefined),
      pausedDatabases: new Set([...held].filter((database) => database !== undefined)),
      disabledDatabases: new Set(this.#disabled),
      pools: traffics.entries(clock.monotonic, isOpening),
      clients: [
        ...[...sessions.keys()].map((session) => this.#client(session, clock)),
        ...[...consoles].map((console) => this.#console(console, clock)),
      ],
      servers: [...connections.poolKeys].map(([connection, poolKey]) =>
        this.#server(connection, poolKey, users.get(connection), clock),
      ),
      consoles: consoles.size,
      logins: Math.max(0, sockets.size - sessions.size - consoles.size),
      settings: this.#settings(),
      connectionsMax: connectionsMax(settings),
      hotTables: this.#options.contention.status.tables,
      memory: process.memoryUsage(),
    }
  }

  pause(database: string | undefined, signal: AbortSignal): Promise<void> {
    return this.#options.connections.pause(database, signal)
  }

  resume(database: string | undefined): boolean {
    return this.#options.connections.resume(database)
  }

  kill(database: string | undefined): void {
    const { connections, sessions } = this.#options
    // There is no need to wait: connections in use close with their clients.
    void connections.pause(database, AbortSignal.abort())
    for (const session of sessions.keys())
      if (database === undefined || session.poolKey.database === database) session.kill(killed())
  }

  killClient(id: number): boolean {
    const { sessions, consoles } = this.#options
    const session = [...sessions.keys()].find((one) => this.#idOf(one) === id)
    const console = [...consoles].find((one) => this.#idOf(one) === id)
    session?.kill(killed())
    console?.socket.destroy()
    return session !== undefined || console !== undefined
  }

  reconnect(database: string | undefined): void {
    this.#options.connections.renew(database)
  }

  reconnected(database: string | undefined, signal: AbortSignal): Promise<void> {
    return this.#options.connections.renewed(database, signal)
  }

  disable(database: string): void {
    this.#disabled.add(database)
  }

  enable(database: string): void {
    this.#disabled.delete(database)
  }

  set(name: string, value: string): void {
    setFromText(this.#options.settings, name, value)
  }

  #client(session: PooledSession, clock: Clock): ClientEntry {
    const { client, poolKey, server, state, waitingSince } = session
    return {
      ...this.#socket(session, client, poolKey, clock, session.openedAt, session.requestedAt),
      link: server && this.#idOf(server),
      tls: tlsOf(client),
      applicationName: session.reportedParameters.get('application_name') ?? '',
      preparedStatements: namedCount(state.statements.all),
      unread: session.input.bytes,
      waitUs: waitingSince === undefined ? undefined : Math.round((clock.monotonic - waitingSince) * 1000),
      node: server?.target.node,
      pins: [...state.pins],
    }
  }

  #console(console: Console, clock: Clock): ClientEntry {
    const { socket, user, applicationName, openedAt, requestedAt } = console
    return {
      ...this.#socket(console, socket, { user, database: adminName }, clock, openedAt, requestedAt),
      link: undefined,
      tls: tlsOf(socket),
      applicationName,
      preparedStatements: 0,
      unread: 0,
      waitUs: undefined,
      node: undefined,
      pins: [],
    }
  }

  #server(connection: ServerConnection, poolKey: PoolKey, user: PooledSession | undefined, clock: Clock): ServerEntry {
    const requestedAt = user?.requestedAt ?? connection.usedAt
    return {
      ...this.#socket(connection, connection.socket, poolKey, clock, connection.openedAt, requestedAt),
      link: user && this.#idOf(user),
      tls: '',
      applicationName: connection.reported.get('application_name') ?? '',
      preparedStatements: namedCount(connection.backend.statements.copies),
      unread: 0,
      node: connection.target.node,
      pid: connection.pid,
      used: user !== undefined,
    }
  }

  #socket(
    owner: object,
    socket: Socket,
    poolKey: Pick<PoolKey, 'user' | 'database'>,
    clock: Clock,
    openedAt: number,
    requestedAt: number,
  ) {
    const at = (then: number): number => clock.now - (clock.monotonic - then)
    return {
      id: this.#idOf(owner),
      user: poolKey.user,
      database: poolKey.database,
      address: socket.remoteAddress ?? '',
      port: socket.remotePort ?? 0,
      localAddress: socket.localAddress ?? '',
      localPort: socket.localPort ?? 0,
      connectedAt: at(openedAt),
      requestedAt: at(requestedAt),
      unsent: socket.writableLength,
    }
  }

  #settings(): SettingEntry[] {
    const { settings, host, port, clientsMax } = this.#options
    const own = Object.keys(defaultSettings)
      .filter(isSettingName)
      .map((name) => ({
        name,
        value: settingText(settings[name]),
        standard: settingText(defaultSettings[name]),
        changeable: isChangeable(name),
      }))
    const fixed = (name: string, value: string, standard: string): SettingEntry => ({
      name,
      value,
      standard,
      changeable: false,
    })
    return [
      ...own,
      fixed('listen_addr', host, ''),
      fixed('listen_port', String(port), ''),
      // PgBouncer exporters read these settings.
      fixed('max_client_conn', String(clientsMax), String(clientsMaxDefault)),
      fixed('pool_mode', 'transaction', 'transaction'),
    ]
  }

  /** Returns the object's ID, which is assigned on first use and is unique across the threads. */
  #idOf(owner: object): number {
    let id = this.#ids.get(owner)
    const { index, count } = this.#options.siblings
    if (id === undefined) this.#ids.set(owner, (id = ++this.#lastId * count + index))
    return id
  }
}

const tlsOf = (socket: Socket): string => (socket instanceof TLSSocket ? (socket.getProtocol() ?? '') : '')

/** The default limit on a pool's clients. */
export const clientsMaxDefault = 20_000

/** The same instant on the wall clock and the monotonic clock, in ms. */
interface Clock {
  readonly now: number
  readonly monotonic: number
}

/** Uses PgBouncer's message and PostgreSQL's SQLSTATE. */
const killed = (): AllwriteError => new AllwriteError('unavailable', 'admin forced disconnect', { sqlState: '57P01' })
