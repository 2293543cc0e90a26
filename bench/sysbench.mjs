/**
 * Runs sysbench's OLTP scripts against one or more nodes at once and sums the results.
 *
 * sysbench's pgsql driver accepts only one port. Every system therefore gets one sysbench process per node, so that the
 * load generators cost the same for all. On SQLSTATE 40001, 40P01 and 23505, the pgsql driver rolls back, counts an
 * "ignored error" and restarts the event (drv_pgsql.c). For MariaDB, --mysql-ignore-errors=all does the same. The
 * results include these error counts.
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { createInterface } from 'node:readline'
import { text } from 'node:stream/consumers'

/** @typedef {{ driver: 'pgsql' | 'mysql', host: string, port: string, user: string, password: string, database: string, options?: string }} Target */
/** `seconds` holds the number of transactions in each second that sysbench reported. */
/** @typedef {{ tps: number, p95Ms: number, errorsPerSecond: number, seconds: number[] }} Result */

/** @returns {Target} */
export const targetOf = (url) => {
  const { hostname, port, username, password, pathname } = new URL(url)
  const user = decodeURIComponent(username)
  return {
    driver: 'pgsql',
    host: hostname,
    port,
    user,
    password: decodeURIComponent(password),
    database: pathname.slice(1),
  }
}

const argumentsFor = (/** @type {Target} */ target, size) => {
  const { driver, host, port, user, password, database } = target
  const server = { host, port, user, password, db: database }
  return [
    `--db-driver=${driver}`,
    ...Object.entries(server).map(([name, value]) => `--${driver}-${name}=${value}`),
    ...(driver === 'mysql' ? ['--mysql-ignore-errors=all'] : []),
    `--tables=${size.tables}`,
    `--table-size=${size.tableSize}`,
    // Use explicit IDs 1 … table-size. With AUTO_INCREMENT, a four-node Galera cluster assigns only every fourth ID.
    // Three quarters of the updates then find no row and commit nothing, but still count as transactions (measured: 4 ×
    // too high).
    '--auto_inc=off',
    // By default, three quarters of all accesses go to 1% of the rows, so that a run would measure lock waits and conflicts.
    '--rand-type=uniform',
  ]
}

const execute = async (args, onLine = () => undefined, options = '') => {
  const env = { ...process.env, PGOPTIONS: options }
  const child = spawn('sysbench', args, { env, stdio: ['ignore', 'pipe', 'pipe'], timeout: 600_000 })
  const errors = text(child.stderr)
  const lines = []
  createInterface({ input: child.stdout }).on('line', (line) => {
    lines.push(line)
    onLine(line)
  })
  const [code] = await once(child, 'close')
  const stdout = lines.join('\n')
  if (code !== 0) throw new Error(`sysbench ${args.at(-2)} ${args.at(-1)}: exit ${code}\n${stdout}\n${await errors}`)
  return stdout
}

/** Creates the tables through one node. */
export const prepare = (target, size) => execute([...argumentsFor(target, size), 'oltp_write_only', 'prepare'])

const perSecond = (output, label) => Number(new RegExp(`${label}:\\s+\\d+\\s+\\(([\\d.]+) per sec`).exec(output)?.[1])

/**
 * Runs one script on all targets at once, with the clients spread evenly.
 * @param {(second: number) => void} [onSecond] called when all targets have reported that second
 * @param {{ rate?: number }} [how] `rate` limits the transactions per second of all targets together
 * @returns {Promise<Result>} the summed tps and errors, and the p95 of the slowest target
 */
export const measure = async (
  targets,
  script,
  clients,
  seconds,
  size,
  onSecond = () => undefined,
  { rate = 0 } = {},
) => {
  const used = targets.slice(0, clients)
  const reports = new Map()
  const onLine = (line) => {
    const [, second, tps] = /^\[ (\d+)s \] thds: \d+ tps: ([\d.]+)/.exec(line) ?? []
    if (second === undefined) return
    const { count, transactions } = reports.get(second) ?? { count: 0, transactions: 0 }
    reports.set(second, { count: count + 1, transactions: transactions + Number(tps) })
    if (count + 1 === used.length) onSecond(Number(second))
  }
  const outputs = await Promise.all(
    used.map((target, index) => {
      const threads = Math.floor(clients / used.length) + (index < clients % used.length ? 1 : 0)
      const how = [`--threads=${threads}`, `--time=${seconds}`, '--percentile=95', '--report-interval=1']
      how.push(`--rate=${Math.round(rate / used.length)}`)
      return execute([...argumentsFor(target, size), ...how, script, 'run'], onLine, target.options)
    }),
  )
  const sum = (label) => outputs.reduce((total, output) => total + perSecond(output, label), 0)
  const p95 = outputs.map((output) => Number(/95th percentile:\s+([\d.]+)/.exec(output)?.[1]))
  return {
    tps: sum('transactions'),
    errorsPerSecond: sum('ignored errors'),
    p95Ms: Math.max(...p95),
    seconds: [...reports.values()].map(({ transactions }) => transactions),
  }
}
