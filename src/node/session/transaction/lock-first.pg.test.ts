// test:full only: too slow for every commit.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { position } from '../../../core/ids.ts'
import { connectDirectly, eventually, FakeNodeApi, type RawClient } from '../testing/fixtures.ts'
import { sessionServer, type SessionServer } from '../testing/server.ts'

let cluster: SessionServer
before(async () => {
  cluster = await sessionServer()
})
after(() => cluster[Symbol.asyncDispose]())

const conflict = { table: 'public.t', key: undefined, winner: undefined, reason: 'certification' } as const

interface Bench extends AsyncDisposable {
  readonly nodeApi: FakeNodeApi
  readonly client: RawClient
  /**
   * Makes another local client request a lock on the table, as a foreign-key check does. Resolves when it holds the
   * lock or is queued for it.
   */
  hold(): Promise<void>
  /** Waits until the client is blocked on the other one, then commits the other at position 50. */
  letGo(): Promise<void>
}

let databases = 0
const open = async (): Promise<Bench> => {
  const [, database] = await cluster.createDatabasePair(`first${databases++}`)
  const nodeApi = new FakeNodeApi()
  const through = await cluster.connectSession(database, nodeApi)
  const writer = await connectDirectly(cluster.server, database)
  const watcher = await connectDirectly(cluster.server, database)
  let held: Promise<unknown> = Promise.resolve()
  const seen = (what: string, lock: string): Promise<true> =>
    eventually(what, async () => {
      const found = await watcher.query(`select 1 from pg_locks where ${lock}`)
      return found.some((answer) => answer.startsWith('D'))
    })
  return {
    nodeApi,
    client: through.client,
    async hold() {
      const locked = writer.query('begin; lock table t in row share mode')
      const wanted = seen(
        'the writer is waiting for the table lock',
        `relation = 't'::regclass and mode = 'RowShareLock' and pid <> ${through.pid}`,
      )
      held = Promise.all([locked, wanted])
      await wanted
    },
    async letGo() {
      await held
      await seen('the client waits for the writer', `not granted and pid = ${through.pid}`)
      nodeApi.at = 50
      await writer.query('commit')
    },
    async [Symbol.asyncDispose]() {
      await Promise.all([writer.end(), watcher.end()])
      await through[Symbol.asyncDispose]()
    },
  }
}

for (const text of ['alter table t add column x int', 'create index on t (v)', 'truncate t']) {
  test(`DDL in a transaction that has only read does not lose to the writers that it waited for: ${text}`, async () => {
    await using bench = await open()
    const { client } = bench
    await client.query('begin')
    await client.query('select * from parent')
    await bench.hold()
    await Promise.all([client.query(text), bench.letGo()])
    await client.query('commit')
    assert.equal(bench.nodeApi.submissions.at(-1)?.early, position(50))
  })
}

test('DDL after a write keeps the transaction’s original early position', async () => {
  await using bench = await open()
  const { client } = bench
  await client.query('begin')
  await client.query('insert into parent values (7)')
  await bench.hold()
  await Promise.all([client.query('alter table t add column x int'), bench.letGo()])
  await client.query('commit')
  assert.equal(bench.nodeApi.submissions.at(-1)?.early, position(1))
})

for (const text of ['alter table t add column x int', 'create table u (id int); create index on t (v)']) {
  test(`autocommit DDL loses at most once to the writers that it waited for: ${text}`, async () => {
    await using bench = await open()
    const { nodeApi, client } = bench
    nodeApi.plans.push(async () => {
      await bench.hold()
      return { kind: 'aborted', conflict: { ...conflict, position: position(1) } }
    })
    const answers = client.query(text)
    await eventually('the first attempt has lost', () => nodeApi.submissions.length > 0)
    await bench.letGo()
    assert(!(await answers).some((answer) => answer.startsWith('E')), (await answers).join('\n'))
    assert.equal(nodeApi.submissions.at(-1)?.early, position(50))
  })
}

test('a lock timeout is reported as if the statement itself had timed out', async () => {
  await using bench = await open()
  const { client } = bench
  await bench.hold()
  await client.query("set lock_timeout = '100ms'")
  await client.query('begin')
  const answers = await client.query('alter table t add column x int')
  assert.deepEqual(answers, ['E C55P03; Mcanceling statement due to lock timeout; VERROR', 'Z "E"'])
})
