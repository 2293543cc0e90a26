import { deepEqual, equal, match, ok } from 'node:assert/strict'
import { test } from 'node:test'
import { bucketOf, emptyBuckets } from '../../../core/latency.ts'
import type { DatabaseCounters } from '../cluster.ts'
import { machineOf, nodeOf, snapshotOf } from '../testing/fixtures.ts'
import { ConflictRecorder } from './conflict-history.ts'
import { DeltaTracker } from './deltas.ts'
import { eventsBetween } from './events.ts'
import { Intervals } from './intervals.ts'
import { LoadRecorder } from './load-history.ts'
import { MetricRecorder } from './metric-history.ts'
import { warningsOf } from './warnings.ts'

const start = 1_000_000_000_000
const dayMs = 86_400_000

const noCounts = {
  committed: 0,
  conflicts: [],
  latency: { buckets: [], sumMs: 0 },
  winners: [],
  retried: 0,
  recent: [],
}

const reporting = (pid: number, uptimeMs: number, counters: Partial<DatabaseCounters>, node = 1) =>
  nodeOf(node, {}, { pid, uptimeMs, load: [], databases: [{ database: 'db', ...noCounts, ...counters }] })

test('rates use the agent’s clock, and neither an adopted nor a restarted agent causes a spike or a negative rate', () => {
  const tracker = new DeltaTracker(start)
  const reports = [
    reporting(1, 500_000, { committed: 9_000 }),
    reporting(1, 501_250, { committed: 9_125 }),
    reporting(1, 501_250, { committed: 9_125 }),
    nodeOf(1, { state: 'down' }),
    reporting(2, 4_000, { committed: 30 }),
  ]
  const rates = reports.map((node, index) =>
    tracker.advance(snapshotOf({ nodes: [node] }), start + (index + 1) * 1000).commitRates.get('n1'),
  )
  deepEqual(rates, [undefined, 100, 0, undefined, 30])
})

test('the history is bounded, and its quantiles cover all commits of a step', () => {
  const [tracker, metrics] = [new DeltaTracker(start), new MetricRecorder()]
  const buckets = emptyBuckets()
  for (let second = 1; second <= 4_000; second++) {
    buckets[bucketOf(second % 10 === 0 ? 400 : 1.2)]! += 10
    const node = reporting(1, second * 1000, { committed: second * 10, latency: { buckets: [...buckets], sumMs: 0 } })
    metrics.add(tracker.advance(snapshotOf({ nodes: [node] }), start + second * 1000), second % 10)
  }
  const now = start + 4_000_000
  const hour = metrics.history(3_600, now)
  deepEqual(
    [hour.time.length, hour.commitsPerSecond[9], hour.latencyP50Ms[9], hour.latencyP99Ms[9], hour.lag[9]],
    [360, 10, 1.28, 475, 9],
  )
  equal(metrics.history(300, now).time.length, 300)
})

test('the conflicts of 16 nodes and 1,000 tables are summed into a bounded response', () => {
  const [tracker, recorder] = [new DeltaTracker(start), new ConflictRecorder()]
  const affinities = [{ database: 'db', table: 'hot', node: 3 }]
  const pools = { retried: 0, failedReplays: 0, lost: 0, affinities, load: [], pinnedClients: [] }
  const snapshotAt = (second: number) =>
    snapshotOf({
      machines: [{ ...machineOf(), pools }],
      nodes: Array.from({ length: 16 }, (_, index) => {
        const tables = Array.from({ length: 500 }, (_, table) => ({
          table: `public.t${table + (index % 2) * 500}`,
          reason: 'certification',
          count: second,
        }))
        const recent = [{ number: second, table: 'public.hot', reason: 'brute_force', winner: 1, key: 'Key (id)=(42)' }]
        const conflicts = [...tables, { table: 'public.hot', reason: 'brute_force', count: 100 * second }]
        const more = {
          recent,
          retried: second,
          winners: [{ node: 1, count: 600 * second }],
        }
        return reporting(1, second * 1000, { conflicts, ...more }, index + 1)
      }),
    })
  for (let second = 1; second <= 10; second++) recorder.add(tracker.advance(snapshotAt(second), start + second * 1000))
  const report = recorder.report(3_600, start + 10_000, snapshotAt(10))
  const { total, retried, tables, pairs, recent, series } = report
  deepEqual([total, retried, tables.length, pairs.length, recent.length, series.length], [96_000, 160, 50, 16, 100, 60])
  const hot = tables.find(({ table }) => table === 'public.hot')
  deepEqual([hot?.count, hot?.affinityNode, recent[0]?.key], [16_000, 'n3', '(id)=(42)'])
  match(hot?.advice ?? '', /a few rows/)
  ok(JSON.stringify(report).length < 64 * 1024)
  equal(recorder.report(60, start + 100_000, snapshotAt(10)).total, 0)
})

test('a history keeps a day, drops what is older, and survives a clock that is set back', () => {
  const intervals = new Intervals({ shortMs: 5_000, longMs: 60_000, create: () => ({}) })
  const now = start + 2 * dayMs
  for (let time = start; time <= now; time += 5_000) intervals.at(time)
  const kept = (seconds: number): number => intervals.read({ seconds, to: now, now }, 100_000).steps.flat().length
  deepEqual([kept(3_600), kept(86_400), kept(2 * 86_400)], [720, 1_440, 1_440])
  intervals.at(now - 600_000)
  deepEqual([kept(3_600), kept(86_400)], [600, 1_430])
})

const active = { wait: 'CPU', statement: 'select ?', role: 'app', database: 'db', count: 1 }

test('the load of an earlier period is found by wait event, statement and node, and a gap is not shown as idle', () => {
  const recorder = new LoadRecorder()
  const load = [
    { ...active, node: 'n1' },
    { ...active, wait: 'Allwrite: Journal', statement: 'COMMIT', node: 'n2', count: 3 },
  ]
  for (let second = 0; second < 120; second++) recorder.add({ time: start + second * 1000, load })
  const now = start + dayMs / 2
  recorder.add({ time: now, load: [] })
  const query = { seconds: 300, to: start + 120_000, now, by: 'wait', filter: {} } as const
  const { average, total, series } = recorder.report(query)
  deepEqual([average, total], [4, [null, null, 4, 4, 4]])
  deepEqual(series[0], { name: 'Allwrite: Journal', values: [null, null, 3, 3, 3] })
  deepEqual(recorder.report({ ...query, filter: { node: 'n2' } }).top.statement, [
    { name: 'COMMIT', load: 3, waits: [{ name: 'Allwrite: Journal', load: 3 }] },
  ])
  equal(recorder.report({ ...query, to: now }).average, 0)
})

test('a flood of different statements changes neither the total load nor that of a frequent statement', () => {
  const recorder = new LoadRecorder()
  for (let second = 0; second < 500; second++) {
    const flood = Array.from({ length: 20 }, (_, index) => ({ ...active, statement: `${second} ${index}`, node: 'n1' }))
    recorder.add({ time: start + second * 1000, load: [...flood, { ...active, node: 'n1' }] })
  }
  const now = start + 500_000
  const { average, top } = recorder.report({ seconds: 3_600, to: now, now, by: 'statement', filter: {} })
  deepEqual([average, top.statement.length, top.statement[1]?.name, top.statement[1]?.load], [21, 25, 'select ?', 1])
})

test('the last load sample of an agent that has stopped reporting counts once', () => {
  const tracker = new DeltaTracker(start)
  const loads = [1_000, 2_000, 2_000].map((uptimeMs, index) => {
    const nodes = [nodeOf(1, {}, { pid: 1, uptimeMs, databases: [], load: [active] })]
    return tracker.advance(snapshotOf({ nodes }), start + (index + 1) * 1000).load.length
  })
  deepEqual(loads, [1, 1, 0])
})

test('conflicts add up to the overview’s rate, only tables count as tables, and a failed replay is not transparent', () => {
  const [tracker, metrics, recorder] = [new DeltaTracker(start), new MetricRecorder(), new ConflictRecorder()]
  for (let count = 0; count <= 10; count++) {
    const conflicts = ['public.t', '', 'schema'].map((table) => ({ table, reason: 'certification', count }))
    const pools = { retried: 3 * count, failedReplays: count, lost: 0, affinities: [], load: [], pinnedClients: [] }
    const snapshot = { nodes: [reporting(1, count * 1000, { conflicts })], machines: [{ ...machineOf(), pools }] }
    const delta = tracker.advance(snapshot, start + count * 1000)
    metrics.add(delta, 0)
    recorder.add(delta)
  }
  equal(
    metrics.history(60, start + 10_000).conflictsPerSecond.reduce((sum, rate) => sum + rate),
    30,
  )
  for (const seconds of [60, 86_400]) {
    const { total, tableCount, retried } = recorder.report(seconds, start + 10_000, snapshotOf())
    deepEqual([total, tableCount, retried], [30, 1, 20])
  }
})

test('a cluster on one machine gets no warning about votes', () => {
  const snapshot = snapshotOf({ journal: { ...snapshotOf().journal, kind: 'file' } })
  deepEqual(
    warningsOf(snapshot, start).map(({ id }) => id),
    ['no-backup'],
  )
})

test('state changes, failovers, rebuilds and backups become events', () => {
  const before = snapshotOf({
    nodes: [nodeOf(1, { isWriter: true }), nodeOf(2), nodeOf(3, { state: 'stopping' }), nodeOf(4), nodeOf(5)],
  })
  const after = snapshotOf({
    machines: [machineOf({ backups: [{ time: start, position: 7 }] })],
    nodes: [
      nodeOf(1, { state: 'down', note: 'SIGKILL' }),
      nodeOf(2, { isWriter: true }),
      nodeOf(3, { state: 'down' }),
      nodeOf(4, { state: 'joining' }),
    ],
  })
  deepEqual(
    eventsBetween(before, after).map(({ kind, severity, text }) => `${kind} ${severity}: ${text}`),
    [
      'backup info: A base backup at position 7 was taken on m1',
      'node critical: n1 is down: SIGKILL',
      'node info: n3 has stopped',
      'rebuild info: n4 is rebuilding its data',
      'node info: n5 was removed',
      'failover warning: The pinned endpoint failed over from n1 to n2',
    ],
  )
  deepEqual(eventsBetween(after, after), [])
})

test('a drain of the pinned writer is not a failover', () => {
  const before = snapshotOf({ nodes: [nodeOf(1, { isWriter: true }), nodeOf(2)] })
  const after = snapshotOf({ nodes: [nodeOf(1, { draining: true }), nodeOf(2, { isWriter: true })] })
  deepEqual(
    eventsBetween(before, after).map(({ kind, severity, text }) => `${kind} ${severity}: ${text}`),
    ['node info: n1 is draining', 'cluster info: The pinned endpoint moved from n1 to n2'],
  )
})

test('each warning has a command, critical ones come first, and a healthy cluster has none', () => {
  const healthy = {
    backups: [{ time: start, position: 1 }],
    certificates: [{ name: 'server', path: '/c', expiry: start + 15 * dayMs }],
  }
  deepEqual(warningsOf(snapshotOf({ machines: [machineOf(healthy)], nodes: [nodeOf(1)] }), start), [])
  const files = {
    disk: { path: '/d', freeBytes: 1_000, totalBytes: 2 ** 40 },
    certificates: [{ name: 'server', path: '/c', expiry: start + dayMs }],
  }
  const { journal } = snapshotOf()
  const snapshot = snapshotOf({
    dir: "/it's",
    journal: { ...journal, kind: 'file' },
    machines: [machineOf(files)],
    nodes: [nodeOf(2, { state: 'down', stopped: true })],
  })
  deepEqual(
    warningsOf(snapshot, start).map(({ title, command }) => [
      title,
      command.replace(String.raw` --data '/it'\''s'`, ' DIR'),
    ]),
    [
      ['A disk on m1 is filling', 'du -h --max-depth 1 /d'],
      ['n2 is stopped', 'allwrite start n2 DIR'],
      ['There is no backup', 'allwrite backup --to /mnt/backups DIR'],
      ['The server certificate on m1 expires in 1 day', 'openssl x509 -noout -enddate -in /c'],
    ],
  )
})
