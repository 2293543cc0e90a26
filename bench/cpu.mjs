#!/usr/bin/env node
/**
 * Measures the CPU time (µs) and wake-ups per transaction by process type, summed over all nodes and the load
 * generators.
 *
 *   npm run build && node bench/cpu.mjs --scripts oltp_write_only --clients 8
 *   ALLWRITE_BASELINE=../other/bin/allwrite node bench/cpu.mjs --systems baseline,allwrite
 *
 * On a shared machine, CPU time is more reliable than throughput. A wake-up is a voluntary context switch: the process
 * was idle and slept. The measurement starts after the first second of a run and stops two seconds before its end,
 * which excludes logins. On a busy machine, sampling all processes takes a second, so each process's sample has its own
 * timestamp.
 */
import { readFileSync, readdirSync } from 'node:fs'
import { cpus, loadavg } from 'node:os'
import { parseArgs } from 'node:util'
import { withDescendants } from '../dist/testing/processes.js'
import { median } from './median.mjs'
import { measure } from './sysbench.mjs'
import { startWarm, systems } from './systems.mjs'

const { values: options } = parseArgs({
  options: {
    systems: { type: 'string', default: process.env.ALLWRITE_BASELINE ? 'baseline,allwrite' : 'allwrite' },
    scripts: { type: 'string', default: 'oltp_write_only,oltp_read_write' },
    clients: { type: 'string', default: '8' },
    time: { type: 'string', default: '10' },
    rounds: { type: 'string', default: '3' },
    warmup: { type: 'string', default: '45' },
    nodes: { type: 'string', default: '4' },
    ports: { type: 'string', default: 'cluster' },
    tables: { type: 'string', default: '4' },
    'table-size': { type: 'string', default: '25000' },
  },
})

/**
 * Process types. The first pattern that matches the command line applies. PostgreSQL's process titles include the user:
 * `postgres` for client sessions and `allwrite` for the agents' own.
 */
const kinds = [
  ['load generators', /^sysbench /],
  ['agents', /\/main\/agent\.js /],
  ['journal', /\/main\/journal\.js /],
  ['proxy', /\/main\/proxy\.js |^relay\b/],
  ['WAL senders', /^postgres: .*walsender /],
  ['apply workers', /^postgres: .*logical replication .*worker/],
  ["clients' backends", /^postgres: (\S+: )?postgres postgres /],
  ["agents' own backends", /^postgres: \S+ allwrite \S+ \[local\]/],
  ['others', /(?:)/],
]

/**
 * Samples the processes. Maps each PID to its type and to the CPU time (ns) and wake-ups of all its threads (proc(5)).
 */
const look = (processes) =>
  new Map(
    processes.flatMap(({ pid, command }) => {
      try {
        let [ns, wakeups] = [0, 0]
        for (const task of readdirSync(`/proc/${pid}/task`)) {
          const read = (name) => readFileSync(`/proc/${pid}/task/${task}/${name}`, 'latin1')
          ns += Number(read('schedstat').split(' ')[0])
          wakeups += Number(/^voluntary_ctxt_switches:\s+(\d+)/m.exec(read('status'))[1])
        }
        return [
          [pid, { kind: kinds.find(([, pattern]) => pattern.test(command))[0], ns, wakeups, ms: performance.now() }],
        ]
      } catch {
        return [] // the process exited during sampling
      }
    }),
  )

/** Runs a script once and returns the cost per transaction for each process type. */
const costs = async ({ targets, processes }, script, clients, seconds, size) => {
  const [first, last] = [1, seconds - 2]
  let [watched, before, after] = [[], new Map(), new Map()]
  const result = await measure(targets, script, clients, seconds, size, (second) => {
    if (second === first) {
      watched = [
        ...withDescendants([process.pid]).filter(({ command }) => command.startsWith('sysbench ')),
        ...processes(),
      ]
      before = look(watched)
    }
    if (second === last) after = look(watched)
  })
  const perMs = result.seconds.slice(first, last).reduce((sum, count) => sum + count, 0) / (last - first) / 1000
  const used = new Map(kinds.map(([kind]) => [kind, { us: 0, wakeups: 0 }]))
  for (const [pid, { kind, ns, wakeups, ms }] of before) {
    const then = after.get(pid)
    if (then === undefined && kind === 'others') continue
    if (!(then?.ns >= ns)) throw new Error(`${kind} exited before they were sampled: increase --time`)
    const transactions = perMs * (then.ms - ms)
    used.get(kind).us += (then.ns - ns) / 1000 / transactions
    used.get(kind).wakeups += (then.wakeups - wakeups) / transactions
  }
  const all = [...used.values()].reduce((a, b) => ({ us: a.us + b.us, wakeups: a.wakeups + b.wakeups }))
  return { used: used.set('all', all), tps: result.tps }
}

const [seconds, rounds] = [Number(options.time), Number(options.rounds)]
const size = { tables: Number(options.tables), tableSize: Number(options['table-size']) }
const scripts = options.scripts.split(',')
const { running, notes, stop } = await startWarm(options.systems.split(','), {
  nodes: Number(options.nodes),
  ports: options.ports,
  size,
  scripts,
  warmup: Number(options.warmup),
})
const names = [...running.keys()]
const line = (cells) => `| ${cells.join(' | ')} |`
try {
  for (const script of scripts) {
    for (const clients of options.clients.split(',')) {
      const measured = new Map(names.map((name) => [name, []]))
      for (let round = 0; round < rounds; round++) {
        for (const [name, started] of running) {
          measured.get(name).push(await costs(started, script, Number(clients), seconds, size))
        }
      }
      const of = (name, kind, field) => median(measured.get(name).map(({ used }) => used.get(kind)[field]))
      /** Returns the median of the per-round ratios. */
      const ratio = (kind) => {
        const [a, b] = names.map((name) => measured.get(name).map(({ used }) => used.get(kind).us))
        return median(b.map((us, round) => us / a[round])).toFixed(2)
      }
      const ratios = names.length === 2 ? [`${names[1]} ÷ ${names[0]}`] : []
      const header = [script, ...names.flatMap((name) => [`${systems[name].title}, µs`, 'wake-ups']), ...ratios]
      const rows = [...kinds.map(([kind]) => kind), 'all'].map((kind) => [
        kind,
        ...names.flatMap((name) => [of(name, kind, 'us').toFixed(0), of(name, kind, 'wakeups').toFixed(1)]),
        ...ratios.map(() => ratio(kind)),
      ])
      const rates = names.map(
        (name) =>
          `${systems[name].title} ${measured
            .get(name)
            .map(({ tps }) => Math.round(tps))
            .join(' ')}`,
      )
      console.log([line(header), line(header.map(() => '---')), ...rows.map(line)].join('\n'))
      console.log(
        `\n${clients} clients, ${options.nodes} nodes; transactions per second: ${rates.join('; ')}; load ${loadavg()[0].toFixed(1)}\n`,
      )
    }
  }
} finally {
  await stop()
}
console.log(
  [
    `Per committed transaction; medians of ${rounds} alternating rounds of ${seconds} s, after ${options.warmup} s of the same work; ${cpus().length} × ${cpus()[0]?.model.trim()}.`,
    ...notes,
  ].join('\n'),
)
