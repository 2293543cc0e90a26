/** A large transaction that loses a conflict fails with 40001 and keeps its session, at every stage and consistency level. */
import assert from 'node:assert/strict'
import { Readable } from 'node:stream'
import { finished, pipeline } from 'node:stream/promises'
import { test } from 'node:test'
import type pg from 'pg'
import { from as copyFrom } from 'pg-copy-streams'
import { needsCluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { outcomeOf } from '#testing/errors.ts'
import { connectWireClient, copyData, copyDone, query, run, sync } from '#testing/wire-client.ts'
import { commitOutcome, useCluster, whileStopped } from '../system/rules-cluster.ts'

const skip = needsCluster
const bench = useCluster({ nodes: 2 })

/** Enough data for a bulk load, and for a writeset that is appended in chunks. */
const rows = `${'x'.repeat(1000)}\n`.repeat(400)

/** Each writes `rows` in an open transaction. */
const writes: Readonly<Record<string, (client: pg.Client) => Promise<unknown>>> = {
  'a bulk load by COPY': (client) => pipeline(Readable.from([rows]), client.query(copyFrom('copy loaded from stdin'))),
  'a bulk load by CREATE TABLE AS': (client) =>
    client.query("create table filled as select repeat('x', 1000) from generate_series(1, 400)"),
  'a large INSERT': (client) =>
    client.query("insert into loaded select repeat('x', 1000) from generate_series(1, 400)"),
}

/** Returns the first SQLSTATE that the transaction gets, and ends the transaction. */
const thenCommit = async (client: pg.Client, statement: Promise<unknown>): Promise<string> => {
  const outcome = await outcomeOf(statement)
  const ended = await commitOutcome(client)
  return outcome === 'ok' ? ended : outcome
}

/** The request that reaches the node together with the winner's commit, and the outcome that the client must get. */
const requests: Readonly<Record<string, readonly [(client: pg.Client) => Promise<string>, string]>> = {
  COMMIT: [commitOutcome, '40001'],
  ROLLBACK: [(client) => outcomeOf(client.query('rollback')), 'ok'],
  'a query': [(client) => thenCommit(client, client.query('select 1')), '40001'],
  'a query with a parameter': [(client) => thenCommit(client, client.query('select $1::int', [1])), '40001'],
}

const levels = [
  "set allwrite.consistency = 'session'; begin",
  "set allwrite.consistency = 'eventual'; begin",
  "set allwrite.consistency = 'cluster'; begin",
  "begin; set local allwrite.consistency = 'cluster'",
]

/**
 * Commits a conflicting write on n2 and calls `send` while the agent of n1 is stopped. That agent then finds the winner
 * and the client's request at the same time.
 */
const lose = async (send: () => Promise<string>): Promise<string> => {
  const winner = await bench.on(2)
  const [outcome] = await whileStopped(bench.cluster().nodes[0]!.agentPid, async () => {
    await winner.query('update contested set wins = wins + 1')
    return [send()]
  })
  return outcome
}

/** Runs `use` in a transaction on n1 that is going to lose, and checks that its session can write afterwards. */
const inLosingTransaction = (begin: string, use: (client: pg.Client) => Promise<void>): Promise<void> =>
  bench.withClient(1, async (client) => {
    for (const statement of begin.split('; ')) await client.query(statement)
    await client.query('update contested set wins = -1')
    await use(client)
    await client.query('update contested set wins = 0')
    await assertAllEqual(bench.cluster())
  })

const setUp = (): Promise<void> =>
  bench.setUp(
    'create table if not exists loaded (v text)',
    'create table if not exists contested (id int primary key, wins int)',
    'insert into contested values (1, 0) on conflict do nothing',
  )

for (const [name, write] of Object.entries(writes)) {
  test(`if ${name} loses a conflict, its client gets 40001 and keeps its session`, { skip }, async () => {
    await setUp()
    for (const begin of levels) {
      for (const [request, [send, expected]] of Object.entries(requests)) {
        await inLosingTransaction(begin, async (client) => {
          await write(client)
          assert.equal(await lose(() => send(client)), expected, `${request} after ${begin}`)
        })
      }
    }
    assert.equal(await bench.everywhere("select concat(count(*), to_regclass('filled')) from loaded"), '0')
  })
}

test(
  'if a COPY loses a conflict while its data arrives, its client gets 40001 and keeps its session',
  { skip },
  async () => {
    await setUp()
    for (const begin of levels) {
      // The session buffers the first part, and has begun a bulk load after the second.
      for (const sent of [rows.slice(0, 1001), rows]) {
        await inLosingTransaction(begin, async (client) => {
          const stream = client.query(copyFrom('copy loaded from stdin'))
          await new Promise((resolve) => stream.write(sent, resolve))
          assert.equal(await lose(() => thenCommit(client, finished(stream.end(rows)))), '40001', begin)
        })
      }
    }
    assert.equal(await bench.everywhere('select count(*) from loaded'), '0')
  },
)

test(
  'the pool does not replay a transaction whose COPY failed before the end of its data',
  { skip, timeout: 60_000 },
  async () => {
    await setUp()
    await using client = await connectWireClient(bench.cluster().url)
    await client.request(query('begin; update contested set wins = -1; savepoint s'))
    const isOnFirstNode = /D "[^"]*1"/.test(await client.request(query('select node from allwrite.node')))
    const badRow = copyData(Buffer.from('no number\t0\n'))
    assert.equal(await client.flush(run('copy contested from stdin'), sync, badRow), '1, 2, G, E 22P02')
    assert.equal(await client.request(copyDone, sync), 'Z "E"')
    await client.request(query('rollback to s'))
    await (await bench.on(isOnFirstNode ? 2 : 1)).query('update contested set wins = 7')
    assert.equal(await client.request(query('commit')), 'E 40001, Z "I"')
    await assertAllEqual(bench.cluster())
    assert.equal(await bench.everywhere('select wins from contested'), '7')
  },
)
