/**
 * The import's progress, as a table in each database of the cluster that it writes. A step and its entry commit in one
 * transaction, so the step takes effect exactly once, whichever process fails.
 *
 * @module
 */
import type pg from 'pg'
import type { Connection } from './connection.ts'

export const ledgerSchema = 'allwrite_import'
export const ledger = `${ledgerSchema}.ledger`

const exists = async (client: pg.Client): Promise<boolean> =>
  (await client.query('SELECT WHERE to_regclass($1) IS NOT NULL', [ledger])).rowCount === 1

export const createLedger = (target: Connection): Promise<void> =>
  target.use(async (client) => {
    if (await exists(client)) return
    await client.query(
      `CREATE SCHEMA ${ledgerSchema}; CREATE TABLE ${ledger} (key text PRIMARY KEY, value jsonb NOT NULL)`,
    )
  })

export const dropLedger = (target: Connection): Promise<unknown> =>
  target.use((client) => client.query(`${withoutTriggers}; DROP SCHEMA IF EXISTS ${ledgerSchema} CASCADE`))

/** Keeps the imported triggers, event triggers and foreign keys from acting on the rest of the transaction. */
export const withoutTriggers = 'SET LOCAL session_replication_role = replica'

/** Returns the entries whose keys have the prefix, without that prefix. Returns none if there is no ledger. */
export const readEntries = <Value>(target: Connection, prefix: string): Promise<Map<string, Value>> =>
  target.use(async (client) => {
    if (!(await exists(client))) return new Map<string, Value>()
    const { rows } = await client.query<{ key: string; value: Value }>(
      `SELECT key, value FROM ${ledger} WHERE starts_with(key, $1)`,
      [prefix],
    )
    return new Map(rows.map(({ key, value }) => [key.slice(prefix.length), value]))
  })

export const readEntry = async <Value>(target: Connection, key: string): Promise<Value | undefined> =>
  (await readEntries<Value>(target, key)).get('')

/** Stores a value unless the key already has one. */
export const addEntry = (target: Connection, key: string, value: unknown = true): Promise<unknown> =>
  target.query(`INSERT INTO ${ledger} VALUES ($1, $2) ON CONFLICT DO NOTHING`, [key, JSON.stringify(value)])

/** Runs `work` unless it has completed before. It is repeated after an interruption, so it must be idempotent. */
export async function unlessDone(target: Connection, key: string, work: () => Promise<unknown>): Promise<void> {
  if ((await readEntry(target, key)) !== undefined) return
  await work()
  await addEntry(target, key)
}

/** Runs SQL and records the keys in one transaction. Does nothing if they are already recorded. */
export const runOnce = (target: Connection, keys: readonly string[], sql: string, begin = 'BEGIN'): Promise<void> =>
  target.use(async (client) => {
    await client.query(begin)
    const { rowCount } = await client.query(
      `INSERT INTO ${ledger} SELECT unnest($1::text[]), 'true' ON CONFLICT DO NOTHING`,
      [keys],
    )
    if (rowCount !== 0) await client.query(sql)
    await client.query('COMMIT')
  })
