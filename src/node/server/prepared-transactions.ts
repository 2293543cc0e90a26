/**
 * Ends the transactions that sessions have prepared on this server (ADR 95). PREPARE TRANSACTION only fixes the server's verdict.
 * The journal still decides the outcome, so a prepared transaction may be rolled back at any time (RULES 2).
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import pg from 'pg'
import type { Query } from '../util/query.ts'

const statusRetryMs = 10

/** Returns the quoted name of a prepared transaction. It has the backend's PID, which the server no longer reports. */
export const preparedName = (backendPid: number, xid: bigint | string): string => `'allwrite ${backendPid} ${xid}'`

/** An expression on pg_prepared_xacts for the PID in {@link preparedName}. */
export const preparingPidSql = `split_part(gid, ' ', 2)::int4`

/**
 * Commits or rolls back a transaction whose PREPARE has been sent, and returns whether it has committed. If the session has lost
 * its connection, the backend may still be running the PREPARE.
 * @throws if this connection is lost
 */
export async function finishPrepared(query: Query, pid: number, xid: bigint, commits: boolean): Promise<boolean> {
  const finish = (command: string): Promise<boolean> =>
    query(`${command} PREPARED ${preparedName(pid, xid)}`).then(
      () => true,
      () => false,
    )
  if (commits && (await finish('COMMIT'))) return true
  for (;;) {
    const [row] = await query('SELECT allwrite.raw_pg_xact_status($1::xid8) AS status', [xid.toString()])
    if (row?.['status'] !== 'in progress') return row?.['status'] === 'committed'
    if (await finish('ROLLBACK')) return false
    await delay(statusRetryMs)
  }
}

const leftoversSql = `SELECT p.gid, d.datname, d.datallowconn
  FROM pg_catalog.pg_prepared_xact() p JOIN pg_catalog.pg_database d ON d.oid = p.dbid`

/** Rolls back the prepared transactions that a crash or a base backup has left. Recovery applies those that have committed. */
export async function rollBackLeftovers(connect: (database?: string) => Promise<pg.Client>): Promise<void> {
  const admin = await connect()
  try {
    const { rows } = await admin.query<{ gid: string; datname: string; datallowconn: boolean }>(leftoversSql)
    for (const { gid, datname, datallowconn } of rows) {
      const allow = `ALTER DATABASE ${pg.escapeIdentifier(datname)} ALLOW_CONNECTIONS`
      if (!datallowconn) await admin.query(`${allow} true`)
      let client: pg.Client | undefined
      try {
        client = await connect(datname)
        await client.query(`ROLLBACK PREPARED ${pg.escapeLiteral(gid)}`)
      } finally {
        if (!datallowconn) await admin.query(`${allow} false`)
        await client?.end()
      }
    }
  } finally {
    await admin.end()
  }
}
