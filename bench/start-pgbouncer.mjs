/** Starts PgBouncer in front of a server. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import pg from 'pg'
import { freePorts } from '../dist/testing/ports.js'
import { until } from '../dist/testing/wait.js'

/** @typedef {{ url: string, pid: number, stop: () => Promise<void> }} Started */

/**
 * @param {string} server the URL of the server that PgBouncer connects to
 * @param {{ folder: string, connections: number, mode: 'transaction' | 'session', prepares?: boolean }} options `folder`
 * receives the configuration files
 * @returns {Promise<Started>}
 */
export const startPgBouncer = async (server, { folder, connections, mode, prepares = false }) => {
  const url = new URL(server)
  const port = await freePorts(1)
  const files = join(folder, mode)
  const users = `${files}.users`
  const password = decodeURIComponent(url.password)
  writeFileSync(users, `"${url.username}" "${password.replaceAll('"', '""')}"\n`, { mode: 0o644 })
  const settings = {
    listen_addr: '127.0.0.1',
    listen_port: port,
    unix_socket_dir: '',
    auth_type: password === '' ? 'trust' : 'scram-sha-256',
    auth_file: users,
    admin_users: url.username,
    pool_mode: mode,
    default_pool_size: connections,
    max_client_conn: 2_000,
    ignore_startup_parameters: 'extra_float_digits',
    ...(prepares ? { max_prepared_statements: 1_000 } : {}),
  }
  writeFileSync(
    `${files}.ini`,
    [
      '[databases]',
      `* = host=${url.hostname} port=${url.port}`,
      '[pgbouncer]',
      ...Object.entries(settings).map(([name, value]) => `${name} = ${value}`),
      '',
    ].join('\n'),
  )
  // PgBouncer refuses to run as root.
  const asNobody = process.getuid?.() === 0 ? ['-u', 'nobody'] : []
  const child = spawn('pgbouncer', [...asNobody, '-q', `${files}.ini`], { stdio: ['ignore', 'ignore', 'inherit'] })
  const ended = once(child, 'exit')
  const own = new URL(server)
  own.port = String(port)
  await until('pgbouncer serves', async () => {
    const client = new pg.Client({ connectionString: own.href })
    client.on('error', () => undefined)
    return client.connect().then(
      () => client.end().then(() => true),
      () => false,
    )
  })
  return {
    url: own.href,
    pid: child.pid,
    stop: async () => {
      child.kill('SIGTERM')
      await ended
    },
  }
}
