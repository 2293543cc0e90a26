/**
 * The numbers of clients that proxies exchange through the agents, for a CONNECTION LIMIT (ADR 28).
 *
 * @module
 */

export type ClientCount = readonly [roleOid: number, database: string, clients: number]

export interface ProxyClients {
  readonly proxy: string
  /** Increases with each message of the proxy. */
  readonly version: number
  readonly counts: readonly ClientCount[]
  readonly isForLogin: boolean
}

/** The clients of one proxy, and those of all others. */
export interface Census {
  readonly own: readonly ClientCount[]
  readonly others: readonly ClientCount[]
}

/** How long a proxy's clients count after its last message, in ms. */
export const clientCountsMsMax = 5_000
