/**
 * The usual alternative to Allwrite: a primary with streaming standbys, behind PgBouncer. A commit waits until one
 * standby has received it. The primary serves all reads, because a standby may return stale rows.
 */
import { execFile } from 'node:child_process'
import { mkdirSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { promisify } from 'node:util'
import pg from 'pg'
import { ensureOwned, locateBinaries, serverIdentity, startPostgres } from '../dist/postgres/index.js'
import { startPlainServer } from '../dist/testing/plain-server.js'
import { freePorts } from '../dist/testing/ports.js'
import { withDescendants } from '../dist/testing/processes.js'
import { until } from '../dist/testing/wait.js'
import { startPgBouncer } from './start-pgbouncer.mjs'
import { targetOf } from './sysbench.mjs'

/**
 * @param {import('../dist/testing/plain-server.js').PlainServer} primary
 * @param {number} number
 */
const startStandby = async (primary, number, fsync) => {
  const binaries = await locateBinaries()
  const identity = serverIdentity()
  const dataDir = join(primary.dir, `standby${number}`)
  mkdirSync(dataDir, { mode: 0o700 })
  ensureOwned(dataDir, identity)
  await promisify(execFile)(
    join(dirname(binaries.postgres), 'pg_basebackup'),
    ['--dbname', primary.url, '--pgdata', dataDir, '--write-recovery-conf', '--checkpoint=fast', '--no-sync'],
    { cwd: dataDir, env: { HOME: dataDir }, uid: identity?.uid, gid: identity?.gid },
  )
  return startPostgres({
    binaries,
    dataDir,
    socketDir: `${dataDir}-socket`,
    port: await freePorts(1),
    settings: { fsync, max_connections: '300', shared_buffers: '128MB' },
    logFile: `${dataDir}.log`,
  })
}

/** @param {string} url the primary's */
const requireQuorum = async (url, standbys) => {
  const client = new pg.Client(url)
  await client.connect()
  try {
    await client.query(`ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (*)'`)
    await client.query('SELECT pg_reload_conf()')
    await until('all standbys are synchronous', async () => {
      const { rowCount } = await client.query(`SELECT FROM pg_stat_replication WHERE sync_state = 'quorum'`)
      return rowCount === standbys
    })
  } finally {
    await client.end()
  }
}

/**
 * @param {number} servers the primary and its standbys
 * @returns {Promise<import('./systems.mjs').Started>}
 */
export const startStandbys = async (servers, _ports, isDurable = false) => {
  const fsync = isDurable ? 'on' : 'off'
  const primary = await startPlainServer({ fsync })
  const parts = [{ pid: primary.pid, stop: () => primary[Symbol.asyncDispose]() }]
  const stop = async () => {
    for (const part of parts.toReversed()) await part.stop()
  }
  try {
    for (let number = 1; number < servers; number++) {
      const standby = await startStandby(primary, number, fsync)
      parts.push({ pid: standby.pid, stop: () => standby.stop('immediate') })
    }
    if (servers > 1) await requireQuorum(primary.url, servers - 1)
    // Before version 1.21, PgBouncer keeps prepared statements only in session mode.
    const pool = await startPgBouncer(primary.url, { folder: primary.dir, connections: 250, mode: 'session' })
    parts.push(pool)
    return {
      targets: Array.from({ length: servers }, () => targetOf(pool.url)),
      // PgBouncer, the last part, runs beside the first standby.
      machines: parts.slice(0, -1).map(({ pid }, at) => (at === 1 ? [pid, pool.pid] : [pid])),
      processes: () => withDescendants(parts.map(({ pid }) => pid)),
      stop,
    }
  } catch (error) {
    await stop()
    throw error
  }
}
