/**
 * Nodes are added, permanently removed and restarted one at a time, while the others keep serving and no transaction
 * fails.
 */
import assert from 'node:assert/strict'
import {
  chmodSync,
  cpSync,
  existsSync,
  mkdtempSync,
  readFileSync,
  readdirSync,
  readlinkSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { after, before, test } from 'node:test'
import { Client } from 'pg'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import type { Cluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { fieldsOf } from '#testing/errors.ts'
import { waitForAllServing, assertNothingLost } from '#testing/convergence.ts'
import { describeErrors, loadTable, longestGap, startLoad } from '#testing/load.ts'
import { startProxy } from '#testing/proxy.ts'
import { assertInTime, runFor, until } from '#testing/wait.ts'

const skip = needsCluster
/** The longest allowed pause on the other nodes, ms. On a two-core machine, the donor shares the CPUs with the copy. */
const gapMsMax = 3000

let cluster: Cluster
/** A copy of the PostgreSQL binaries. Some servers run from it until the cluster is restarted. */
const programs = mkdtempSync(join(tmpdir(), 'allwrite-pg-'))
before(async () => {
  if (skip !== false) return
  cluster = await startCluster({ nodes: 3, room: 1 })
  const client = await cluster.connect(1)
  await client.query(loadTable)
  await client.query('create table pairs (id bigserial primary key, half int not null, client int not null)')
  // Write enough entries that a new node copies a donor instead of replaying the journal.
  for (let i = 0; i < 300; i++) await client.query('insert into pairs (half, client) values (0, 0)')
  await client.end()
})
after(async () => {
  await cluster?.[Symbol.asyncDispose]()
  rmSync(programs, { recursive: true, force: true })
})

const ids = (): string[] => cluster.nodes.map(({ id }) => id)

const kept = (): { members: number[]; nextNode: number } =>
  JSON.parse(readFileSync(join(cluster.dir, 'cluster.json'), 'utf8'))

test('a node added under load is built from a donor and remains a member', { skip }, async (context) => {
  const load = startLoad(
    cluster.nodes.map(({ url }) => url),
    1,
  )
  let gap = Infinity
  try {
    const begun = performance.now()
    await cluster.command(['add'])
    const done = performance.now()
    gap = longestGap(load, [1, 2, 3], begun, done)
    context.diagnostic(`serves after ${Math.round(done - begun)} ms; longest gap of the others ${Math.round(gap)} ms`)
  } finally {
    await load.stop()
  }
  assert.equal(load.errors.size, 0, describeErrors(load))
  await cluster.reload()
  assert.deepEqual(ids(), ['n1', 'n2', 'n3', 'n4'])
  await assertNothingLost(cluster, load)
  assertInTime(context, gap < gapMsMax, `the others paused for ${gap} ms`)

  const client = await cluster.connect(4)
  const lineage = await client.query<{ node: number }>('select node from allwrite.lineage order by xid_from')
  assert.notEqual(lineage.rows[0]?.node, 4, 'it began as a copy')
  const { rows } = await client.query<{ id: string }>('insert into pairs (half, client) values (0, 4) returning id')
  assert(rows[0], 'it writes, with a range of values of its own')
  await client.end()
  const balanced = `${cluster.url}?options=-c%20allwrite.reads%3Dbalanced`
  await until('the endpoint sends balanced reads there', async () => {
    const clients = await Promise.all([1, 2, 3, 4].map(() => connect(balanced).client))
    await Promise.all(clients.map((each) => each.query('select 1')))
    const { nodes }: { nodes: { id: string; sessions: number }[] } = JSON.parse(
      await cluster.command(['status', '--json']),
    )
    await Promise.all(clients.map((each) => each.end()))
    return (nodes.find(({ id }) => id === 'n4')?.sessions ?? 0) > 0
  })
})

/** Opens a connection to an endpoint, and records the SQLSTATE with which the server closes it. */
const connect = (url: string): { client: Promise<Client>; endedWith: () => string | undefined } => {
  let code: string | undefined
  const client = new Client({ connectionString: url, connectionTimeoutMillis: 10_000 })
  client.on('error', (error) => (code ??= fieldsOf(error).code))
  return { client: client.connect().then(() => client), endedWith: () => code }
}

interface Transactions {
  readonly committed: ReadonlyMap<string, number>
  /** The number of connections closed between transactions, by error code. */
  readonly ended: ReadonlyMap<string, number>
  /** Failures inside a transaction or while connecting. */
  readonly broken: readonly string[]
  stop(): Promise<void>
}

/** Starts one client per URL, which runs transactions of several round trips. */
const startTransactions = (urls: readonly string[]): Transactions => {
  const stopping = new AbortController()
  const committed = new Map<string, number>()
  const ended = new Map<string, number>()
  const broken: string[] = []
  const add = (map: Map<string, number>, key: string): void => void map.set(key, (map.get(key) ?? 0) + 1)
  const work = async (url: string, number: number): Promise<void> => {
    while (!stopping.signal.aborted) {
      const connection = connect(url)
      let step = 'connect'
      let client: Client | undefined
      try {
        client = await connection.client
        while (!stopping.signal.aborted) {
          step = 'begin'
          await client.query('begin')
          step = 'transaction'
          await client.query('insert into pairs (half, client) values (1, $1)', [number])
          await runFor(20)
          await client.query('insert into pairs (half, client) values (2, $1)', [number])
          step = 'commit'
          await client.query('commit')
          add(committed, String(number))
        }
      } catch (thrown) {
        const code = connection.endedWith() ?? (fieldsOf(thrown).code || fieldsOf(thrown).message)
        if (step === 'begin') add(ended, `${url === cluster.url ? 'pool' : 'no pool'}: ${code}`)
        else broken.push(`${step}: ${code} ${fieldsOf(thrown).message}`)
      }
      await client?.end().catch(() => undefined)
    }
  }
  const workers = urls.map((url, index) => work(url, index + 1))
  return {
    committed,
    ended,
    broken,
    stop: async () => {
      stopping.abort()
      await Promise.all(workers)
    },
  }
}

test(
  'a rolling restart onto other PostgreSQL binaries fails no transaction and closes no pooled connection',
  { skip },
  async (context) => {
    const programOf = (pid: number): string => readlinkSync(`/proc/${pid}/exe`)
    const native = dirname(dirname(programOf(cluster.nodes[0]?.postgresPid ?? 0)))
    const copy = join(programs, 'other')
    cpSync(native, copy, { recursive: true, dereference: true })
    chmodSync(programs, 0o755) // the servers run as another user when we are root

    const before = new Map(cluster.nodes.map(({ id, agentPid }) => [id, agentPid]))
    // Without a pool, each connection is closed after its current transaction has finished.
    await using bare = await startProxy(cluster, 'cluster', ['--no-pool'])
    const load = startTransactions([...Array<string>(4).fill(cluster.url), ...Array<string>(4).fill(bare.url)])
    const begun = performance.now()
    try {
      await runFor(500)
      await cluster.command(['restart', '--all', '--pg-bin', join(copy, 'bin')])
      await runFor(500)
    } finally {
      await load.stop()
    }
    const total = [...load.committed.values()].reduce((sum, n) => sum + n, 0)
    context.diagnostic(
      `${before.size} nodes in ${Math.round(performance.now() - begun)} ms; ${total} transactions; ` +
        `connections ended between transactions: ${JSON.stringify([...load.ended])}`,
    )
    assert.deepEqual(load.broken, [], 'no transaction fails, nobody is refused')
    assert.deepEqual([...load.ended.keys()], ['no pool: 57P01'])
    assert.equal(load.committed.size, 8)

    await cluster.reload()
    for (const { id, agentPid, postgresPid } of cluster.nodes) {
      assert.notEqual(agentPid, before.get(id), `${id} has another agent`)
      assert.equal(programOf(postgresPid), join(copy, 'bin', 'postgres'))
    }
    await assertAllEqual(cluster)
    const client = await cluster.connect(2)
    const { rows } = await client.query<{ n: number }>(
      'select count(*)::int n from pairs where half > 0 group by client order by client',
    )
    assert.deepEqual(
      rows.map(({ n }) => n),
      [...load.committed].toSorted(([a], [b]) => Number(a) - Number(b)).map(([, n]) => 2 * n),
      'exactly what was acknowledged',
    )
    await client.end()
  },
)

test(
  'permanent removal of a node disconnects its clients with an error, and its number and data are never reused',
  { skip },
  async () => {
    const busy = await cluster.connect(2)
    const codes: unknown[] = []
    busy.on('error', (error) => codes.push(fieldsOf(error).code))
    await busy.query('begin')
    await busy.query('insert into pairs (half, client) values (7, 7)')
    const removed = cluster.command(['remove', 'n2', '--for-good'])
    await until('n2 takes its leave', async () => {
      const state = (await cluster.status()).find(({ id }) => id === 'n2')?.state
      return state === 'stopping'
    })
    // The open transaction runs to completion and is acknowledged.
    await busy.query('insert into pairs (half, client) values (7, 8)')
    await busy.query('commit')
    await removed
    await until('its client was told', () => codes.length > 0)
    assert.equal(codes[0], '57P01')
    await busy.end().catch(() => undefined)

    await cluster.reload()
    assert.deepEqual(ids(), ['n1', 'n3', 'n4'])
    assert(!existsSync(join(cluster.dir, 'n2')))
    const [folder = ''] = readdirSync(join(cluster.dir, 'removed'))
    assert.match(folder, /^n2-\d{8}T\d{6}Z$/)
    assert(existsSync(join(cluster.dir, 'removed', folder, 'pgdata', 'PG_VERSION')), 'its data are kept')
    await assert.rejects(cluster.command(['start', 'n2']), /there is no node n2/)
    await assertAllEqual(cluster)
    const client = await cluster.connect(1)
    const { rows } = await client.query('select client from pairs where half = 7 order by 1')
    assert.deepEqual(rows, [{ client: 7 }, { client: 8 }])
    await client.end()

    assert.deepEqual(kept(), { ...kept(), members: [1, 3, 4], nextNode: 5 })
  },
)

test(
  'a restart keeps the remaining members, and the cluster is ready while one of them is still being rebuilt',
  { skip },
  async () => {
    await cluster.killEverything()
    writeFileSync(join(cluster.dir, 'n4', 'rebuild'), 'diverged: as a test has it')
    await cluster.restart()
    assert.deepEqual(
      cluster.nodes.map(({ id, state }) => `${id} ${state}`),
      ['n1 serving', 'n3 serving', 'n4 joining'],
    )
    await waitForAllServing(cluster)
    await assertAllEqual(cluster)
  },
)
