/**
 * Counts the cost of a write on an otherwise idle cluster: backend statements, socket writes, bytes and wake-ups.
 * Performance regresses one message at a time, which timing on a shared machine cannot detect. If a count grows, the
 * test fails. If it shrinks, the test reports it, and the expected number should be lowered.
 *
 * Each measurement window lasts from one transaction to the next. On a busy machine, most windows also include timer
 * activity, so the test uses the minimum over all windows. The agents' own wake-ups are mostly timers, so the test
 * counts the writes that wake them instead.
 */
import assert from 'node:assert/strict'
import { mkdtempSync, readFileSync, readdirSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, before, test, type TestContext } from 'node:test'
import type { Client } from 'pg'
import { needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { connectTo } from '#testing/cluster-client.ts'
import { processesOf } from '#testing/processes.ts'
import { runFor } from '#testing/wait.ts'
import type { Write } from './write-recorder.ts'

const skip = needsCluster
const windows = 60
/** The length of a window. The other node has usually applied the commit by then. */
const windowMs = 25
/** The number of transactions before counting starts, so that plans are cached and V8 is warm. */
const warmUp = 50

type Counts = Readonly<Record<string, number>>

let cluster: Cluster
let client: Client
let dir: string
/** The node that runs the transactions. */
let originId: string

before(async () => {
  if (skip !== false) return
  dir = mkdtempSync(join(tmpdir(), 'writes-'))
  process.env['WRITES_DIR'] = dir
  process.env['NODE_OPTIONS'] = `--import=${new URL('write-recorder.js', import.meta.url).href}`
  // The recorder sees only the main thread.
  cluster = await startCluster({ nodes: 2, args: ['--threads', '1'] })
  const pooled = await connectTo(cluster.pinnedUrl)
  const [{ node }] = (await pooled.query('select node from allwrite.pinned')).rows
  await pooled.end()
  originId = `n${node}`
  client = await cluster.connect(node)
  await client.query('create table t (id int primary key, n int not null)')
  await client.query('insert into t select id, 0 from generate_series(100, 199) id')
})
after(async () => {
  await client?.end()
  await cluster?.[Symbol.asyncDispose]()
  if (dir) rmSync(dir, { recursive: true, force: true })
})

/** Patterns for process titles (ps_status.c). The client's role is `postgres`. */
const titles: Readonly<Record<string, RegExp>> = {
  journal: /\/main\/journal\.js /,
  'WAL sender': /^postgres: \S+ walsender /,
  'apply worker': /^postgres: \S+ logical replication apply worker/,
  "client's backend": /^postgres: \S+ postgres postgres /,
}

const roleOf = (id: string): string => (id === originId ? 'origin' : 'receiver')

/** Maps each watched PID to the name of its wake-up counter. */
const watchedProcesses = (): ReadonlyMap<number, string> =>
  new Map(
    processesOf(cluster.dir, [cluster.pid]).flatMap(({ pid, parent, command }) => {
      const title = Object.keys(titles).find((name) => titles[name]?.test(command))
      const node = cluster.nodes.find(({ postgresPid }) => postgresPid === parent)
      return title === undefined ? [] : [[pid, `wake-ups: ${node ? `${roleOf(node.id)} ` : ''}${title}`]]
    }),
  )

const wakeUpsOf = (pid: number): number =>
  Number(/^voluntary_ctxt_switches:\s+(\d+)/m.exec(readFileSync(`/proc/${pid}/status`, 'latin1'))?.[1])

/** Returns a function that reads the writes recorded since its previous call. */
const createReader = (): (() => readonly (Write & { readonly from: string })[]) => {
  const offsets = new Map<string, number>()
  const nameOf = (file: string): string => {
    const node = cluster.nodes.find(({ agentPid }) => file === `agent.${agentPid}`)
    return node ? roleOf(node.id) : file.replace(/\.\d+$/, '')
  }
  return () =>
    readdirSync(dir).flatMap((file) => {
      const text = readFileSync(join(dir, file), 'utf8')
      const end = text.lastIndexOf('\n') + 1
      const lines = text.slice(offsets.get(file) ?? 0, end).split('\n')
      offsets.set(file, end)
      return lines.slice(0, -1).map((line) => ({ from: nameOf(file), ...(JSON.parse(line) as Write) }))
    })
}

/** Returns true if the backend must parse SQL for the message. Bind and Close cost almost nothing. */
const isParsed = (message: string): boolean => /^(Query|Parse)/.test(message)
/** Returns true if the backend answers the message with ReadyForQuery, which takes a socket write. */
const isAnswered = (message: string): boolean => /^(Query|FunctionCall|Sync)/.test(message)
const statementsIn = (message: string): number =>
  message.startsWith('Query')
    ? message.split(';').filter((text) => text.trim() !== '').length
    : Number(/^(FunctionCall|Execute)/.test(message))

interface Cost {
  readonly counts: Counts
  /** The messages sent to backends in the last window, for diagnosing a failure. */
  readonly sent: readonly string[]
}

/** Measures the cost of one transaction. */
const costOf = async (transact: (id: number) => Promise<unknown>): Promise<Cost> => {
  let sent: readonly string[] = []
  for (let i = 0; i < warmUp; i++) await transact(100 + i)
  const watched = watchedProcesses()
  const read = createReader()
  const look = (): readonly number[] => [...watched.keys()].map(wakeUpsOf)
  const seen: ReadonlyMap<string, number>[] = []
  read()
  for (let window = 0, wakeUps = look(); window < windows; window++) {
    await transact(100 + window)
    await runFor(windowMs)
    const counts = new Map<string, number>()
    const add = (name: string, count: number): void => void counts.set(name, (counts.get(name) ?? 0) + count)
    const writes = read()
    for (const { from, to, messages, bytes } of writes) {
      add(`writes: ${from} → ${to}`, 1)
      for (const message of messages) {
        if (isParsed(message)) add(`texts parsed: ${from} → ${to}`, 1)
        if (isAnswered(message)) add(`answers: ${from} → ${to}`, 1)
        add(`statements: ${from} → ${to}`, statementsIn(message))
      }
      if (to === 'journal') add(`bytes: ${from} → ${to}`, bytes)
    }
    // If a sync has seemed slow, the journal syncs in the thread pool, whose completion wakes it once more.
    if (!counts.has('writes: journal → disk')) add('wake-ups: journal', -1)
    const now = look()
    for (const [index, name] of [...watched.values()].entries()) add(name, (now[index] ?? 0) - (wakeUps[index] ?? 0))
    wakeUps = now
    seen.push(counts)
    sent = writes
      .filter(({ messages }) => messages.length > 0)
      .map(({ from, to, messages }) => `${from} → ${to}: ${messages.join(', ')}`)
  }
  const names = new Set(seen.flatMap((counts) => [...counts.keys()]))
  const counts = [...names].map((name) => [name, Math.min(...seen.map((window) => window.get(name) ?? 0))])
  return { counts: Object.fromEntries(counts) as Counts, sent }
}

const assertWithin = (context: TestContext, { counts, sent }: Cost, known: Counts): void => {
  const names = [...new Set([...Object.keys(known), ...Object.keys(counts)])]
  const told = (differs: (now: number, was: number) => boolean): readonly string[] =>
    names.flatMap((name) => {
      const [now, was] = [counts[name] ?? 0, known[name] ?? 0]
      return differs(now, was) ? [`${name}: ${now}, was ${was}`] : []
    })
  const less = told((now, was) => now < was)
  if (less.length > 0) context.diagnostic(`less than it was, to be lowered here: ${less.join('; ')}`)
  assert.deepEqual(
    told((now, was) => now > was),
    [],
    `a transaction costs more than it did; the last one:\n${sent.join('\n')}`,
  )
}

/** The costs in the journal and on the other node, which are the same in all tests. */
const elsewhere: Counts = {
  'writes: origin → journal': 1,
  'bytes: origin → journal': 172,
  'writes: journal → agent': 2,
  'writes: receiver → apply worker': 1,
  'writes: journal → disk': 1,
  'wake-ups: journal': 1,
  'wake-ups: origin WAL sender': 1,
  'wake-ups: receiver apply worker': 1,
}

test('an UPDATE with the simple protocol stays within its known cost', { skip }, async (context) => {
  const cost = await costOf((id) => client.query(`update t set n = n + 1 where id = ${id}`))
  assertWithin(context, cost, {
    ...elsewhere,
    "writes: origin → client's backend": 2,
    "statements: origin → client's backend": 4,
    "texts parsed: origin → client's backend": 2,
    "answers: origin → client's backend": 2,
    "wake-ups: origin client's backend": 2,
    'writes: origin → client': 1,
  })
})

test('a prepared UPDATE stays within its known cost', { skip }, async (context) => {
  const text = 'update t set n = n + 1 where id = $1'
  const cost = await costOf((id) => client.query({ name: 'update', text, values: [id] }))
  assertWithin(context, cost, {
    ...elsewhere,
    "writes: origin → client's backend": 2,
    "statements: origin → client's backend": 4,
    "texts parsed: origin → client's backend": 1,
    "answers: origin → client's backend": 2,
    "wake-ups: origin client's backend": 2,
    'writes: origin → client': 1,
  })
})

const inBlock = async (session: Client, id: number): Promise<void> => {
  await session.query('begin')
  await session.query(`update t set n = n + 1 where id = ${id}`)
  await session.query('commit')
}

/**
 * On an idle machine, the BEGIN travels with the UPDATE, which saves one write and one wake-up. That depends on the
 * client's speed, so fast-path.pg.test.ts checks it with a stopped clock.
 */
const block: Counts = {
  ...elsewhere,
  "writes: origin → client's backend": 4,
  "statements: origin → client's backend": 4,
  "texts parsed: origin → client's backend": 3,
  "answers: origin → client's backend": 4,
  "wake-ups: origin client's backend": 4,
  'writes: origin → client': 3,
}

test('BEGIN, UPDATE, COMMIT stays within its known cost', { skip }, async (context) => {
  assertWithin(context, await costOf((id) => inBlock(client, id)), block)
})

test('a prepared BEGIN and COMMIT take no more round trips than simple ones', { skip }, async (context) => {
  const cost = await costOf(async (id) => {
    await client.query({ name: 'begin', text: 'begin' })
    await client.query({ name: 'update', text: 'update t set n = n + 1 where id = $1', values: [id] })
    await client.query({ name: 'commit', text: 'commit' })
  })
  assertWithin(context, cost, { ...block, "texts parsed: origin → client's backend": 1 })
})

test('BEGIN, UPDATE, COMMIT through the proxy stays within its known cost', { skip }, async (context) => {
  await cluster.command(['write-node', originId, '--database', 'postgres'])
  const pooled = await connectTo(cluster.url)
  context.after(() => pooled.end())
  assertWithin(context, await costOf((id) => inBlock(pooled, id)), {
    ...block,
    // The transaction also updates its connection's row, so that the pool can learn its outcome after a failover.
    // Values travel as text, so this is the size after the tests above, when the counters have the most digits.
    'bytes: origin → journal': 394,
    "statements: origin → client's backend": 5,
    "answers: origin → client's backend": 5,
    'writes: proxy → agent': 3,
    'writes: proxy → client': 3,
  })
})
