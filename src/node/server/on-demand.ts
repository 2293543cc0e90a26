/**
 * A connection for monitoring queries, which may be slow or be cancelled.
 *
 * @module
 */
import pg from 'pg'
import type { Query } from '../util/query.ts'
import { queryOf, type LocalServer } from './server.ts'

/** Returns a query function that connects on first use, and again after a failure. Losing the connection does not stop the node. */
export const connectOnDemand = (
  { server, closing }: { readonly server: LocalServer; readonly closing: AbortSignal },
  purpose: string,
): Query => {
  let connection: Promise<{ readonly client: pg.Client; readonly query: Query }> | undefined
  const disconnect = (): void => {
    connection?.then(({ client }) => client.end()).catch(() => undefined)
    connection = undefined
  }
  closing.addEventListener('abort', disconnect)
  return async (sql, values) => {
    connection ??= server.connectSpare(purpose).then((client) => ({ client, query: queryOf(client) }))
    const used = connection
    try {
      return await (await used).query(sql, values)
    } catch (error) {
      if (connection === used && !(error instanceof pg.DatabaseError && error.severity === 'ERROR')) disconnect()
      throw error
    }
  }
}
