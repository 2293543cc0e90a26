/**
 * Accounts for the cost of a transaction by type of process: CPU time, wake-ups and system calls (proc(5)).
 *
 * A wake-up is a voluntary context switch: a thread was idle and slept. The kernel counts only the system calls of the `read` and `write`
 * families. PostgreSQL uses `recv` and `send` for its sockets, which are missing from that count.
 */
import { readFileSync, readdirSync } from 'node:fs'
import { withDescendants } from '../dist/testing/processes.js'
import { median } from './median.mjs'
import { measure } from './sysbench.mjs'

/**
 * The first pattern that matches the command line applies. PostgreSQL's process titles include the user: `postgres` for client sessions and
 * `allwrite` for the agents' own.
 */
const kinds = [
  ['load generators', /^sysbench /],
  ['agents', /\/main\/agent\.js /],
  ['journal', /\/main\/journal\.js /],
  ['proxy', /\/main\/proxy\.js |allwrite proxy |^relay\b/],
  ['link', /\/main\/link\.js /],
  ['etcd', /^\S*etcd /],
  ['supervisors', /allwrite (up|join) /],
  ['WAL senders', /^postgres: .*walsender /],
  ['apply workers', /^postgres: .*logical replication .*worker/],
  ["clients' backends", /^postgres: (\S+: )?postgres postgres /],
  ["agents' own backends", /^postgres: \S+ allwrite \S+ \[local\]/],
  ['others', /(?:)/],
]
const sums = {
  'agents, journal and proxy': ['agents', 'journal', 'proxy'],
  all: kinds.map(([kind]) => kind),
}
const fields = ['us', 'wakeups', 'calls']

/** @typedef {Map<string, { us: number, wakeups: number, calls: number }>} Ledger the cost of one transaction, by type of process */

const sampleProcess = ({ pid, command }) => {
  const read = (name) => readFileSync(`/proc/${pid}/${name}`, 'latin1')
  const [, reads, writes] = /^syscr: (\d+)\nsyscw: (\d+)/m.exec(read('io'))
  const used = { us: 0, wakeups: 0, calls: Number(reads) + Number(writes) }
  for (const task of readdirSync(`/proc/${pid}/task`)) {
    used.us += parseInt(read(`task/${task}/schedstat`)) / 1000
    used.wakeups += Number(/^voluntary_ctxt_switches:\s+(\d+)/m.exec(read(`task/${task}/status`))[1])
  }
  // On a busy machine, sampling all processes takes a second, so each sample has its own timestamp.
  return { ...used, kind: kinds.find(([, pattern]) => pattern.test(command))[0], ms: performance.now() }
}

const sample = (processes) =>
  new Map(
    processes.flatMap((info) => {
      try {
        return [[info.pid, sampleProcess(info)]]
      } catch {
        return [] // the process exited during sampling
      }
    }),
  )

/**
 * Runs a script once. The measurement omits the first third, in which new sessions are slow, and the last two seconds.
 * @param {{ rate?: number }} [how] see `measure` in sysbench.mjs
 * @returns {Promise<{ ledger: Ledger, tps: number }>}
 */
export const measureCosts = async ({ targets, processes }, script, clients, seconds, size, how) => {
  const [first, last] = [Math.floor(seconds / 3), seconds - 2]
  const isGenerator = ({ command }) =>
    command.startsWith('sysbench ') && targets.some(({ port }) => command.includes(`-port=${port} `))
  let [watched, before, after] = [[], new Map(), new Map()]
  const onSecond = (second) => {
    if (second === first) {
      watched = [...withDescendants([process.pid]).filter(isGenerator), ...processes()]
      before = sample(watched)
    }
    if (second === last) after = sample(watched)
  }
  const result = await measure(targets, script, clients, seconds, size, onSecond, how)
  const perMs = result.seconds.slice(first, last).reduce((sum, count) => sum + count, 0) / (last - first) / 1000
  const ledger = new Map([...sums.all, ...Object.keys(sums)].map((kind) => [kind, { us: 0, wakeups: 0, calls: 0 }]))
  for (const [pid, from] of before) {
    const to = after.get(pid)
    // A pool may close a connection at any time.
    if (!(to?.us >= from.us)) continue
    const rows = [from.kind, ...Object.keys(sums).filter((sum) => sums[sum].includes(from.kind))]
    for (const row of rows)
      for (const field of fields) ledger.get(row)[field] += (to[field] - from[field]) / (perMs * (to.ms - from.ms))
  }
  return { ledger, tps: perMs * 1000 }
}

export const tableOf = (header, rows) =>
  [header, header.map(() => '---'), ...rows].map((cells) => `| ${cells.join(' | ')} |`).join('\n')

/**
 * Formats the medians of several rounds. For two systems, it adds the median ratio of their CPU times.
 * @param {Map<string, Ledger[]>} bySystem
 */
export const formatLedgers = (title, bySystem) => {
  const [names, rounds] = [[...bySystem.keys()], [...bySystem.values()]]
  const cellsOf = (kind, ledgers) =>
    fields.map((field) => median(ledgers.map((ledger) => ledger.get(kind)[field])).toFixed(field === 'us' ? 0 : 1))
  const ratioOf = (kind) =>
    median(rounds[1].map((ledger, round) => ledger.get(kind).us / rounds[0][round].get(kind).us)).toFixed(2)
  const isPair = names.length === 2
  const used = [...rounds[0][0].keys()].filter((kind) => rounds.some(([ledger]) => ledger.get(kind).us > 0))
  return tableOf(
    [
      title,
      ...names.flatMap((name) => [`${name}, µs`, 'wake-ups', 'reads and writes']),
      ...(isPair ? [`${names[1]} ÷ ${names[0]}`] : []),
    ],
    used.map((kind) => [
      kind,
      ...rounds.flatMap((ledgers) => cellsOf(kind, ledgers)),
      ...(isPair ? [ratioOf(kind)] : []),
    ]),
  )
}
