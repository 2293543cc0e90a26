/**
 * The interface between the admin console and a pool. The pool supplies the data and executes the actions; the console
 * only formats the results.
 *
 * @module
 */

/** Totals since the pool started. */
export interface Totals {
  readonly transactions: number
  readonly queries: number
  /** Message bytes received from clients. */
  readonly received: number
  /** Message bytes sent to clients. */
  readonly sent: number
  /** Time from each transaction's first message to its end, in µs. */
  readonly transactionUs: number
  /** Time from each request's first message to its ReadyForQuery, in µs. */
  readonly queryUs: number
  /** Time that clients waited for a connection, in µs. */
  readonly waitUs: number
}

export const zeroTotals: Totals = {
  transactions: 0,
  queries: 0,
  received: 0,
  sent: 0,
  transactionUs: 0,
  queryUs: 0,
  waitUs: 0,
}

export const addTotals = (one: Totals, other: Totals): Totals => ({
  transactions: one.transactions + other.transactions,
  queries: one.queries + other.queries,
  received: one.received + other.received,
  sent: one.sent + other.sent,
  transactionUs: one.transactionUs + other.transactionUs,
  queryUs: one.queryUs + other.queryUs,
  waitUs: one.waitUs + other.waitUs,
})

/** Statistics for one combination of role and database. */
export interface PoolEntry {
  readonly database: string
  readonly user: string
  readonly totals: Totals
  /** The totals `sinceMs` ago, which are the baseline for averages. */
  readonly before: Totals
  readonly sinceMs: number
  /** The number of connections being opened. */
  readonly opening: number
}

interface SocketEntry {
  /** An ID assigned by the pool. Clients and server connections share one ID space. */
  readonly id: number
  readonly user: string
  readonly database: string
  readonly address: string
  readonly port: number
  readonly localAddress: string
  readonly localPort: number
  /** In ms since the Unix epoch. */
  readonly connectedAt: number
  /** The time of the last request, in ms since the Unix epoch. */
  readonly requestedAt: number
  /** For a client, the ID of its server connection. For a server connection, the ID of its client. */
  readonly link: number | undefined
  /** The TLS version, or empty without TLS. */
  readonly tls: string
  readonly applicationName: string
  readonly preparedStatements: number
  /** The bytes received but not yet processed, and the bytes written but not yet sent. */
  readonly unread: number
  readonly unsent: number
}

export interface ClientEntry extends SocketEntry {
  /** How long the client has waited for a connection, in µs. Undefined if it is not waiting. */
  readonly waitUs: number | undefined
  /** The number of the node that its server connection goes to. */
  readonly node: number | undefined
  /** The reasons why the session is pinned. Empty if it is not. */
  readonly pins: readonly string[]
}

export interface ServerEntry extends SocketEntry {
  readonly node: number
  readonly pid: number
  /** True if a client has borrowed the connection. */
  readonly used: boolean
}

export interface SettingEntry {
  readonly name: string
  readonly value: string
  readonly standard: string
  /** True if SET can change the setting. */
  readonly changeable: boolean
}

/** A table with recent conflicts (pool/routing/contention.ts). */
export interface HotTableEntry {
  readonly database: string
  readonly table: string
  /** The write node to which its conflicts have sent `balanced` sessions. Undefined if they have sent none. */
  readonly node: number | undefined
  /** The transactions that those sessions have run there. */
  readonly redirected: number
  /** Conflicts of all clients in the cluster. */
  readonly conflicts: number
}

export interface Snapshot {
  /** In ms since the Unix epoch. */
  readonly now: number
  /** The endpoint's port. */
  readonly port: number
  readonly paused: boolean
  readonly pausedDatabases: ReadonlySet<string>
  readonly disabledDatabases: ReadonlySet<string>
  readonly pools: readonly PoolEntry[]
  /** Includes console clients. */
  readonly clients: readonly ClientEntry[]
  readonly servers: readonly ServerEntry[]
  /** The number of console clients. */
  readonly consoles: number
  /** The number of clients that are still logging in. */
  readonly logins: number
  readonly settings: readonly SettingEntry[]
  /** The maximum number of connections per node. */
  readonly connectionsMax: number
  readonly hotTables: readonly HotTableEntry[]
  /** The memory usage of the process, in bytes. */
  readonly memory: Readonly<Record<'heapTotal' | 'heapUsed' | 'external' | 'rss', number>>
}

/** The operations that the console can run on a pool. An undefined `database` means all databases. */
export interface Controls {
  snapshot(): Snapshot | Promise<Snapshot>
  /** Makes new transactions wait. Resolves when open transactions have ended and all server connections are closed. */
  pause(database: string | undefined, signal: AbortSignal): Promise<void>
  /** Ends a pause. Returns false if the database was not paused. */
  resume(database: string | undefined): boolean | Promise<boolean>
  /** Immediately closes all clients and server connections of the database, and leaves it paused. */
  kill(database: string | undefined): void | Promise<void>
  /** Immediately disconnects a client. Returns false if no client has that ID. */
  killClient(id: number): boolean | Promise<boolean>
  /** Marks server connections to be replaced when they are released. */
  reconnect(database: string | undefined): void | Promise<void>
  /** Resolves when all connections that `reconnect` marked are closed. */
  reconnected(database: string | undefined, signal: AbortSignal): Promise<void>
  /** Rejects new clients of the database. */
  disable(database: string): void | Promise<void>
  enable(database: string): void | Promise<void>
  /** Reloads pg_hba.conf. @throws AllwriteError configuration; the previous rules stay in effect */
  reload(): Promise<void>
  /** @throws AllwriteError configuration */
  set(name: string, value: string): void | Promise<void>
}
