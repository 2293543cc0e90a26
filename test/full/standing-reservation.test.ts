/** A run of migrations keeps its database reserved, but yields to any other node and does not outlive its own node. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import type { Client } from 'pg'
import { needsCluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { outcomeOf } from '#testing/errors.ts'
import { signal } from '#testing/processes.ts'
import { until } from '#testing/wait.ts'
import { commitOutcome, useCluster, whileStopped } from '../system/rules-cluster.ts'

const skip = needsCluster
const bench = useCluster({ nodes: 2 })

/** How long the journal is stopped to find out whether a migration needs it, in ms. */
const probeMs = 300

let tables = 0
/** Creates a table to migrate and one to write. */
const prepare = async (): Promise<{ readonly alter: string; readonly other: string }> => {
  const [migrated, other] = [`migrated_${++tables}`, `other_${tables}`]
  await bench.setUp(`create table ${migrated} (n int); create table ${other} (n int)`)
  // DDL with an ACCESS EXCLUSIVE lock would need the journal anyway, for its remote table locks.
  return { alter: `alter table ${migrated} alter n set statistics 10`, other }
}

const migrate = async (client: Client, alter: string): Promise<void> => {
  await client.query('begin')
  await client.query(alter)
  assert.equal(await commitOutcome(client), 'commit')
}

/** Runs a migration, and returns whether it got its table while the journal was stopped. */
const needsNoGrant = async (client: Client, alter: string): Promise<boolean> => {
  // At READ COMMITTED, it would also need the journal to wait for the table's writers.
  await client.query('begin isolation level repeatable read')
  // A transaction's first DDL reads the journal to catch up. This one reserves no table.
  await client.query(`comment on schema public is 'migrated'`)
  let altered: Promise<unknown> = Promise.resolve()
  const isDone = await whileStopped(bench.cluster().journalPid(), () => {
    altered = client.query(alter)
    return Promise.race([altered.then(() => true), delay(probeMs, false)])
  })
  await altered
  assert.equal(await commitOutcome(client), 'commit')
  return isDone
}

const migrateUntilStanding = (client: Client, alter: string): Promise<boolean> =>
  until('a migration needs no grant', async () => {
    for (let round = 0; round < 10; round++) await migrate(client, alter)
    return needsNoGrant(client, alter)
  })

test('the first migration of a run waits for its reservation, and later ones do not', { skip }, async () => {
  const [{ alter }, owner] = [await prepare(), await bench.on(1)]
  assert.equal(await needsNoGrant(owner, alter), false)
  await migrateUntilStanding(owner, alter)
})

const actions: Readonly<Record<string, (table: string) => readonly string[]>> = {
  write: (table) => [`insert into ${table} values (1)`],
  migration: (table) => ['begin', `alter table ${table} add more int`, 'commit'],
}

for (const [name, statementsOf] of Object.entries(actions)) {
  test(`a ${name} on another node commits during a run of migrations, and no migration fails`, { skip }, async () => {
    const { alter, other } = await prepare()
    const [owner, remote] = [await bench.on(1), await bench.on(2)]
    await migrateUntilStanding(owner, alter)
    const outcomes: string[] = []
    const statements = statementsOf(other)
    const acting = (async () => {
      for (const text of statements) outcomes.push(await outcomeOf(remote.query(text)))
    })()
    // The run continues, so the reservation does not end by itself.
    await until('the other node has finished', () =>
      migrate(owner, alter).then(
        () => outcomes.length === statements.length,
        (error: unknown) => outcomes.push(String(error)),
      ),
    )
    await acting
    assert.deepEqual(
      outcomes,
      statements.map(() => 'ok'),
    )
    await assertAllEqual(bench.cluster())
  })
}

test(
  'other nodes write while the owner of a standing reservation hangs, and after it is killed',
  { skip },
  async () => {
    const { alter, other } = await prepare()
    const { agentPid } = bench.cluster().nodes[0] ?? assert.fail()
    const [owner, remote] = [await bench.on(1), await bench.on(2)]
    const write = () => remote.query(`insert into ${other} values (1)`)
    await migrateUntilStanding(owner, alter)
    await whileStopped(agentPid, write)
    await migrateUntilStanding(owner, alter)
    signal(agentPid, 'SIGKILL')
    await write()
    await bench.serving()
    await assertAllEqual(bench.cluster())
    assert.equal(await bench.everywhere(`select count(*) from ${other}`), '2')
  },
)
