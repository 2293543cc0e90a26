/** Runs pgbench's TPC-B-like script and its variants, with the interface of sysbench.mjs. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { createInterface } from 'node:readline'

/** The number of branches. Every transaction updates one of them. */
const branches = 200
/** pgbench's own 100,000 accounts for each branch would take minutes to load. */
const accounts = 100_000

const script = `
\\set aid random(1, ${accounts})
\\set bid random(1, ${branches})
\\set tid random(1, ${10 * branches})
\\set delta random(-5000, 5000)
BEGIN;
UPDATE accounts SET balance = balance + :delta WHERE id = :aid;
SELECT balance FROM accounts WHERE id = :aid;
UPDATE tellers SET balance = balance + :delta WHERE id = :tid;
UPDATE branches SET balance = balance + :delta WHERE id = :bid;
INSERT INTO history VALUES (:tid, :bid, :aid, :delta, CURRENT_TIMESTAMP);
END;
`

const select = `\\set aid random(1, ${accounts})\nSELECT balance FROM accounts WHERE id = :aid;`

/** The scripts by name. With `-C`, a client connects for each transaction. */
export const pgbenchScripts = {
  tpcb: { script, args: ['-M', 'prepared'] },
  reconnect_tpcb: { script, args: ['-C'] },
  select: { script: select, args: ['-M', 'prepared'] },
  reconnect_select: { script: select, args: ['-C'] },
  // A backend that has defined a custom setting ends with its client.
  reconnect_tenant: { script: script.replace('BEGIN;', 'BEGIN;\nSET LOCAL app.tenant = :bid;'), args: ['-C'] },
}

const pgbench = async ({ host, port, user, password, database }, args, input, onLine = () => undefined) => {
  const env = { ...process.env, PGHOST: host, PGPORT: port, PGUSER: user, PGPASSWORD: password, PGDATABASE: database }
  const child = spawn('pgbench', ['-n', '-f', '-', ...args], { env, stdio: ['pipe', 'ignore', 'pipe'] })
  child.stdin.end(input)
  const lines = []
  createInterface({ input: child.stderr }).on('line', (line) => (lines.push(line), onLine(line)))
  const [code] = await once(child, 'close')
  if (code !== 0) throw new Error(`pgbench: exit ${code}\n${lines.join('\n')}`)
}

/** @param {import('./sysbench.mjs').Target} target */
export const prepareTpcb = (target) => {
  const tables = Object.entries({ accounts, tellers: 10 * branches, branches }).map(
    ([name, rows]) => `CREATE TABLE ${name} (id int PRIMARY KEY, balance int, filler char(84));
      INSERT INTO ${name} SELECT g, 0, '' FROM generate_series(1, ${rows}) g;`,
  )
  const history = 'CREATE TABLE history (tid int, bid int, aid int, delta int, mtime timestamp);'
  return pgbench(target, ['-t', '1'], [...tables, history].join('\n'))
}

/** @returns {Promise<{ tps: number, seconds: number[] }>} `seconds` has the transactions in each second */
export const measureTpcb = async (target, name, clients, duration, onSecond = () => undefined) => {
  const { script: input, args: mode } = pgbenchScripts[name]
  const seconds = []
  const args = [...mode, '--max-tries=0', '-P', '1', '-c', clients, '-j', clients, '-T', duration].map(String)
  await pgbench(target, args, input, (line) => {
    const [, second, tps] = /^progress: ([\d.]+) s, ([\d.]+) tps/.exec(line) ?? []
    // pgbench reports nothing while its first client logs in.
    while (seconds.length < Math.round(Number(second))) onSecond(seconds.push(Number(tps)))
  })
  // The first seconds include the logins.
  const steady = seconds.slice(Math.floor(seconds.length / 3))
  return { tps: steady.reduce((sum, count) => sum + count, 0) / steady.length, seconds }
}
