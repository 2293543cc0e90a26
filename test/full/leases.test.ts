/** The other nodes expire the leases of a node that dies, but not of one that is only slow (src/node/coordination/lease.ts). */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import { runFor, until } from '#testing/wait.ts'

test(
  'a dead node’s session leaves pg_stat_activity, and its open transaction stops holding back snapshots',
  { skip: needsCluster },
  async () => {
    await using cluster = await startCluster({ nodes: 2 })
    const isTrueOnN1 = (sql: string): Promise<boolean> =>
      withClient(cluster.urlOf(1), async (client) => (await client.query(`SELECT ${sql} AS yes`)).rows[0].yes)
    // With no lease to watch, n1 stops polling. It must start again when n2 takes one.
    await isTrueOnN1('true')
    await runFor(2_500)

    const doomed = await cluster.connect(2)
    doomed.on('error', () => undefined)
    await doomed.query('BEGIN')
    const [{ pid, xid }] = (await doomed.query('SELECT pg_backend_pid() AS pid, pg_current_xact_id()::text AS xid'))
      .rows
    const isListed = () => isTrueOnN1(`EXISTS (SELECT FROM pg_stat_activity WHERE pid = ${pid})`)
    const hasEnded = () => isTrueOnN1(`pg_snapshot_xmin(pg_current_snapshot()) > '${xid}'::xid8`)
    await until('n1 lists the session', isListed)
    assert.equal(await hasEnded(), false)

    await cluster.command(['kill', 'n2'])
    await until('the transaction counts as ended', hasEnded, { msMax: 60_000 })
    await until('the session is no longer listed', async () => !(await isListed()), { msMax: 60_000 })
  },
)

test('a transaction with an ID commits although its node’s heartbeats are late', { skip: needsCluster }, async () => {
  await using cluster = await startCluster({ nodes: 2 })
  await withClient(cluster.urlOf(1), (client) => client.query('CREATE TABLE events (id xid8 PRIMARY KEY)'))
  await withClient(cluster.urlOf(2), async (writer) => {
    await writer.query('BEGIN; INSERT INTO events VALUES (pg_current_xact_id())')
    await withClient(cluster.urlOf(2), async (blocker) => {
      // The node's heartbeats wait for this lock.
      await blocker.query('BEGIN; SELECT FROM allwrite.transaction_floor FOR UPDATE')
      await runFor(5_000)
    })
    assert.equal((await writer.query('COMMIT')).command, 'COMMIT')
  })
})
