/** Tests `allwrite.consistency` with a stopped journal, which reveals whether a read waits for it. */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { Client } from 'pg'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import type { Cluster } from '#testing/cluster.ts'
import { connectTo } from '#testing/cluster-client.ts'
import { errorOf } from '#testing/errors.ts'
import { WireSession } from '#testing/wire-differential/client.ts'
import { flush, query, sync } from '#testing/wire-differential/script.ts'
import { whileStopped } from '../system/rules-cluster.ts'

const skip = needsCluster

let cluster: Cluster
before(async () => {
  if (skip !== false) return
  cluster = await startCluster({ nodes: 2 })
  const client = await cluster.connect(1)
  await client.query('create table seen (id int primary key, n int not null); insert into seen values (1, 0)')
  await client.end()
})
after(() => cluster?.[Symbol.asyncDispose]())

const levelOf = async (client: Client): Promise<string> =>
  (await client.query<{ level: string }>(`select current_setting('allwrite.consistency', true) as level`)).rows[0]
    ?.level ?? ''

test(
  'the setting follows the role, start-up options, SET LOCAL and set_config, and is undone by ROLLBACK and RESET',
  { skip },
  async () => {
    const admin = await cluster.connect(1)
    await admin.query(
      `create role strict login superuser password 'strict-strict' ; alter role strict set allwrite.consistency = 'cluster'`,
    )
    await admin.end()
    const url = new URL(cluster.urlOf(2))
    url.username = 'strict'
    url.password = 'strict-strict'
    const asRole = async (): Promise<Client> => {
      for (;;) {
        const client = new Client({ connectionString: url.href })
        try {
          await client.connect()
          return client
        } catch (thrown) {
          // The role may not have reached n2 yet.
          if ((thrown as { code?: string }).code !== '28P01') throw thrown
          await client.end().catch(() => undefined)
        }
      }
    }
    const strict = await asRole()
    const [plain, unset] = [await cluster.connect(2), await connectTo(cluster.urlOf(2))]
    const optioned = new Client({ connectionString: `${cluster.urlOf(2)}?options=-c%20allwrite.consistency%3Dcluster` })
    await optioned.connect()
    // Stop the journal to find out whether a session's reads wait for it.
    const waits = async (client: Client): Promise<boolean> =>
      whileStopped(cluster.journalPid(), async () => {
        const read = client.query('select n from seen where id = 1').then(() => 'read' as const)
        const first = await Promise.race([read, new Promise<'waits'>((resolve) => setTimeout(resolve, 700, 'waits'))])
        if (first === 'waits') void read.catch(() => undefined)
        return first === 'waits'
      })
    const check = async (what: string, client: Client, expected: boolean): Promise<void> => {
      assert.equal(await waits(client), expected, `${what}: ${await levelOf(client)}`)
    }
    await check('role', strict, true)
    await check('connection', optioned, true)
    await check('default', unset, true)
    await check('eventual', plain, false)
    await plain.query(`begin; set local allwrite.consistency = 'cluster'`)
    await check('SET LOCAL', plain, true)
    await plain.query('commit')
    await check('behind SET LOCAL', plain, false)
    await plain.query(`begin; set allwrite.consistency = 'cluster'; rollback`)
    await check('behind ROLLBACK', plain, false)
    await plain.query(`select set_config('allwrite.consistency', 'cluster', false)`)
    await check('set_config', plain, true)
    await plain.query('reset all')
    await check('RESET ALL', plain, false)
    await whileStopped(cluster.journalPid(), async () => {
      await unset.query(`set allwrite.consistency = 'eventual'`)
      await unset.query('select n from seen')
    })
    await Promise.all([strict, optioned, plain, unset].map((client) => client.end()))
  },
)

test(
  'a read that waits too long for the journal fails with 40001, and the session stays usable',
  { skip },
  async () => {
    const [client, other] = await Promise.all([cluster.connect(2), cluster.connect(2)])
    await client.query(`set allwrite.consistency = 'cluster'`)
    await client.query('select 1')
    await other.query(`set allwrite.consistency = 'cluster'`)
    // Test both the simple and the extended protocol.
    const errors = await whileStopped(cluster.journalPid(), () =>
      Promise.all([
        errorOf(client.query('select n from seen')),
        errorOf(other.query('select n from seen where id = $1', [1])),
      ]),
    )
    for (const error of errors) {
      assert.equal(error.code, '40001')
      assert.match(error.detail, /10 s/)
    }
    assert.equal((await other.query('select $1::int as one', [1])).rows[0]?.one, 1)
    assert.equal((await client.query('select 1 as one')).rows[0]?.one, 1)
    await Promise.all([client.end(), other.end()])
  },
)

test(
  'a write node that is suspended blocks no commit on a node port, and then serves no older data',
  { skip },
  async () => {
    const pooled = await connectTo(cluster.url)
    await pooled.query('create table missed (id int primary key)')
    const { writeNodes }: { writeNodes: readonly { node: string }[] } = JSON.parse(
      await cluster.command(['status', '--json']),
    )
    const [writeNode, other] = cluster.nodes.toSorted((one) => (one.id === writeNodes[0]?.node ? -1 : 1))
    const direct = await connectTo(other!.url)
    const { reading } = await whileStopped(writeNode!.agentPid, async () => {
      for (let id = 0; id < 20; id++) await direct.query('insert into missed values ($1)', [id])
      return { reading: pooled.query('table missed') }
    })
    assert.equal((await reading).rowCount, 20)
    for (let id = 20; id < 100; id++) {
      await direct.query('insert into missed values ($1)', [id])
      assert.equal((await pooled.query('table missed')).rowCount, id + 1)
    }
    await Promise.all([pooled.end(), direct.end()])
  },
)

test('reading the level keeps a suspended portal whose statement the agent has forgotten', { skip }, async () => {
  const session = await WireSession.open(new URL(cluster.urlOf(2)), 30_000)
  await session.send([['P', 'rows', 'select generate_series(1, 3)'], sync])
  for (const sql of ['begin', 'savepoint s', 'discard all', 'rollback to s']) await session.send([query(sql)])
  await session.send([['B', '', 'rows', []], ['E', '', 1], flush])
  assert.deepEqual((await session.send([['E', '', 1], flush])).flat(), ['D 2', 's'])
  await session.end()
})
