/**
 * An idle client has no server connection, but it is still connected to its database. A node that is asked to drop,
 * rename or copy that database must find a session in it, as a single PostgreSQL server would.
 *
 * @module
 */
import { isTooLongForCommands } from '../../../wire/sql-length.ts'
import type { Target } from '../../contract.ts'
import type { Connections, PoolKey } from './connections.ts'

/** Returns true if the SQL may drop, rename or copy a database. A comment can precede the keyword. */
export const isDatabaseDdl = (text: string): boolean =>
  !isTooLongForCommands(text) && /(?:\b(?:drop|create|alter)|\*\/|[\n\r])[ \t\f\v]*database\b/i.test(text)

/**
 * Ensures that the node has a connection to each database that has clients and that the SQL may name.
 * @param text decoded as latin1, like all SQL strings that are only searched
 * @param own the database of the requesting session
 */
export async function connectToNamedDatabases(
  text: string,
  target: Target,
  own: string,
  poolKeys: Iterable<PoolKey>,
  connections: Pick<Connections, 'prepare'>,
): Promise<void> {
  const words = text.toLowerCase()
  const named = new Map<string, PoolKey>()
  for (const poolKey of poolKeys) {
    const { database } = poolKey
    if (database !== own && words.includes(Buffer.from(database).toString('latin1').toLowerCase()))
      named.set(database, poolKey)
  }
  for (const poolKey of named.values()) await connections.prepare(target, poolKey)
}
