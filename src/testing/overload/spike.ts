/**
 * A traffic spike: many clients run CPU-bound reports, while a few take orders under one row lock. No client retries, so every error
 * is a violation.
 *
 * @module
 */
import type { Client } from 'pg'
import { connectTo } from '../cluster-client.ts'
import { withClient } from '../client.ts'

export interface SpikeOptions {
  /** The clients use these in turn. */
  readonly urls: readonly string[]
  readonly reporters: number
  /** The number of rows that a report hashes, in thousands. */
  readonly reportSize: number
  /** The clients start transactions until this resolves. */
  readonly during: () => Promise<unknown>
}

export interface SpikeResult {
  orders: number
  reports: number
  longestOrderMs: number
  readonly violations: string[]
}

const writers = 6

const schemaSql = `DROP TABLE IF EXISTS stock, order_line;
  CREATE TABLE stock (id int PRIMARY KEY, sold int); INSERT INTO stock VALUES (1, 0);
  CREATE TABLE order_line (id bigserial PRIMARY KEY, number int, item text)`
const reportSql = `SELECT count(*) FROM generate_series(1, 1000) a, generate_series(1, $1) b
  WHERE md5((a * b)::text) < '8'`
const linesSql = 'INSERT INTO order_line (number, item) SELECT $1, md5(g::text) FROM generate_series(1, 200) g'
const totalsSql = 'SELECT sold, (SELECT count(DISTINCT number)::int FROM order_line) AS numbers FROM stock'

async function takeOrder(client: Client, result: SpikeResult): Promise<void> {
  const beganMs = performance.now()
  await client.query('BEGIN')
  const { rows } = await client.query<{ sold: number }>('UPDATE stock SET sold = sold + 1 WHERE id = 1 RETURNING sold')
  await client.query(linesSql, [rows[0]?.sold])
  await client.query('COMMIT')
  result.orders++
  result.longestOrderMs = Math.max(result.longestOrderMs, Math.round(performance.now() - beganMs))
}

export async function runSpike({ urls, reporters, reportSize, during }: SpikeOptions): Promise<SpikeResult> {
  const urlOf = (index: number): string => urls[index % urls.length] ?? ''
  await withClient(urlOf(0), (client) => client.query(schemaSql))
  const clients: Client[] = []
  while (clients.length < reporters + writers) clients.push(await connectTo(urlOf(clients.length)))
  const result: SpikeResult = { orders: 0, reports: 0, longestOrderMs: 0, violations: [] }
  const stop = new AbortController()
  const running = clients.map(async (client, index) => {
    try {
      while (!stop.signal.aborted) {
        if (index >= reporters) await takeOrder(client, result)
        else await client.query(reportSql, [reportSize]).then(() => result.reports++)
      }
    } catch (thrown) {
      result.violations.push(String(thrown))
    }
    await client.end()
  })
  try {
    await during()
  } finally {
    stop.abort()
    await Promise.all(running)
  }
  const { rows } = await withClient(urlOf(0), (client) => client.query<{ sold: number; numbers: number }>(totalsSql))
  if (rows[0]?.sold !== result.orders || rows[0].numbers !== result.orders)
    result.violations.push(`${result.orders} orders were acknowledged, but the tables have ${JSON.stringify(rows)}`)
  return result
}
