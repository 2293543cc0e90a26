#!/usr/bin/env node
/**
 * Compares one plain PostgreSQL, an Allwrite cluster, a MariaDB Galera cluster and a primary with synchronous standbys
 * on this machine in one run. All use relaxed local durability and the same sysbench workloads. Prints a Markdown
 * table.
 *
 *   npm run build && node bench/run.mjs --time 20
 *
 * A system that cannot be measured is reported as "skipped: …", never silently omitted.
 */
import { cpus, release, totalmem } from 'node:os'
import { parseArgs } from 'node:util'
import { median } from './median.mjs'
import { startWarm, systems } from './systems.mjs'
import { measureWorkload, supports } from './workloads.mjs'

const { values: options } = parseArgs({
  options: {
    time: { type: 'string', default: '10' },
    warmup: { type: 'string', default: '45' },
    rounds: { type: 'string', default: '3' },
    clients: { type: 'string', default: '8,32' },
    scripts: { type: 'string', default: 'oltp_update_index,oltp_write_only,oltp_read_write,oltp_point_select' },
    systems: {
      type: 'string',
      default: process.env.ALLWRITE_BASELINE
        ? 'plain,baseline,allwrite,galera,standbys'
        : 'plain,allwrite,galera,standbys',
    },
    nodes: { type: 'string', default: '4' },
    ports: { type: 'string', default: 'cluster' },
    tables: { type: 'string', default: '4' },
    'table-size': { type: 'string', default: '25000' },
    help: { type: 'boolean', default: false },
  },
})
if (options.help) {
  console.log(`node bench/run.mjs [--time 10] [--rounds 3] [--warmup 45] [--clients 8,32] [--scripts oltp_update_index,…]
  [--systems plain,baseline,allwrite,galera,standbys] [--nodes 4] [--ports cluster|nodes] [--tables 4] [--table-size 25000]
ALLWRITE_BASELINE names the bin/allwrite of another checkout, which is measured as "baseline".
The scripts "tpcb", "reconnect_select", "reconnect_tpcb" and "reconnect_tenant" need pgbench.
The system "no-batching" is this build without that optimization.
Galera needs the Debian packages mariadb-server, galera-4, rsync and lsof. The standbys need pgbouncer.`)
  process.exit(0)
}

const seconds = Number(options.time)
const rounds = Number(options.rounds)
const nodes = Number(options.nodes)
const { ports } = options
const size = { tables: Number(options.tables), tableSize: Number(options['table-size']) }
const names = options.systems.split(',')
const scripts = options.scripts.split(',')
/** One entry per table row. With `one`, all clients use the first node, which shows the cost of a single agent. */
const workloads = scripts.flatMap((script) =>
  options.clients.split(',').flatMap((clients) => {
    const spread = { script, clients: Number(clients), one: false }
    return script === 'oltp_point_select' && ports === 'nodes' ? [spread, { ...spread, one: true }] : [spread]
  }),
)
const keyOf = ({ script, clients, one }) => `${script} ${clients} ${one}`

/** The results by system and workload, one per round. */
/** @type {Map<string, Map<string, import('./sysbench.mjs').Result[]>>} */
const results = new Map()

const { running, notes, stop } = await startWarm(names, { nodes, ports, size, scripts, warmup: Number(options.warmup) })
try {
  for (const name of running.keys()) results.set(name, new Map())
  for (const workload of workloads) {
    const capable = [...running].filter(([, { targets }]) => supports(targets, workload.script))
    for (const [name] of capable) results.get(name).set(keyOf(workload), [])
    // Alternate between the systems while the others idle, so that a gradual slowdown of the machine affects all of
    // them equally.
    for (let round = 0; round < rounds; round++) {
      for (const [name, { targets }] of capable) {
        const used = workload.one ? targets.map(() => targets[0]) : targets
        const result = await measureWorkload(used, workload.script, workload.clients, seconds, size)
        results.get(name).get(keyOf(workload)).push(result)
      }
    }
    for (const [name] of capable) {
      const each = results
        .get(name)
        .get(keyOf(workload))
        .map(({ tps }) => Math.round(tps))
      console.error(`${systems[name].title}: ${keyOf(workload)}: ${each.join(' ')}`)
    }
  }
} finally {
  await stop()
}

const cell = (rounds) => {
  if (rounds === undefined) return '–'
  const of = (field) => median(rounds.map((round) => round[field]))
  if (rounds[0].p95Ms === undefined) return Math.round(of('tps'))
  const errors = of('errorsPerSecond') > 0 ? `, ${of('errorsPerSecond').toFixed(1)} err/s` : ''
  return `${Math.round(of('tps'))} (p95 ${of('p95Ms').toFixed(1)} ms${errors})`
}
/** Returns the median of the per-round ratios, so that a slow round affects both systems equally. */
const ratio = (a, b) =>
  a === undefined || b === undefined ? '–' : median(a.map(({ tps }, round) => tps / b[round].tps)).toFixed(2)

const measuredNames = names.filter((name) => results.has(name))
const others = measuredNames.filter((name) => name !== 'allwrite')
const header = [
  'workload',
  'clients',
  ...measuredNames.map((name) => systems[name].title),
  ...others.map((name) => `Allwrite ÷ ${systems[name].title}`),
]
const rows = workloads.map((workload) => {
  const of = (name) => results.get(name)?.get(keyOf(workload))
  const where = workload.one ? ', all on one node' : ''
  return [
    `${workload.script}${where}`,
    workload.clients,
    ...measuredNames.map((name) => cell(of(name))),
    ...others.map((name) => ratio(of('allwrite'), of(name))),
  ]
})
const line = (cells) => `| ${cells.join(' | ')} |`
const table = [line(header), line(header.map(() => '---')), ...rows.map(line)].join('\n')
const processors = cpus()
const about = [
  `Measured ${new Date().toISOString().slice(0, 10)} on ${processors.length} × ${processors[0]?.model.trim()}, ` +
    `${Math.round(totalmem() / 2 ** 30)} GiB, Linux ${release()}, Node ${process.version}; load generators on the same machine.`,
  `Transactions per second, medians of ${rounds} rounds of ${seconds} s that alternate between the systems, after ${options.warmup} s of the same work; ${nodes} nodes, ${ports === 'nodes' ? 'clients spread evenly over the node ports' : 'Allwrite through its cluster endpoint'} (PostgreSQL: one server); ` +
    `${size.tables} tables of ${size.tableSize} rows; local fsync off everywhere, Allwrite's journal fsynced.`,
  `"err/s" are transactions that ended with a conflict or deadlock and were retried by sysbench; they are not in the tps.`,
  ...notes,
].join('\n')

console.log(`${table}\n\n${about}`)
