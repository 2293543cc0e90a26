/**
 * A cancel request can arrive at any time, even while the agent's own functions run in the session. Whatever it
 * interrupts, the client gets query_canceled (57014) or no error, the session stays usable, and exactly the
 * acknowledged rows are committed. ALLWRITE_TEST_SECONDS sets the duration for each kind of transaction.
 */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type pg from 'pg'
import { cancel, connectTo } from '#testing/cluster-client.ts'
import { needsCluster } from '#testing/cluster.ts'
import { assertAllEqual, assertSameCatalogs } from '#testing/equality.ts'
import { outcomeOf } from '#testing/errors.ts'
import { withDescendants } from '#testing/processes.ts'
import { runFor, testSeconds } from '#testing/wait.ts'
import { useCluster, whileStopped } from '../system/rules-cluster.ts'

const skip = needsCluster
const bench = useCluster({ nodes: 3 })

const log = (id: number): string => `insert into log values (${id})`
const block = (id: number, ...statements: string[]): string[] => ['begin', ...statements, log(id), 'commit']

/** The kinds of transaction under test. Each writes its `log` row last. */
const kinds: Record<string, (id: number) => readonly (string | pg.QueryConfig)[]> = {
  'plain writes': (id) => [log(id)],
  'writes that call a function': (id) => ['discard plans', `insert into log values (same(${id}))`],
  'prepared writes': (id) => [{ name: 'kept', text: 'insert into log values (same($1))', values: [id] }],
  'several statements in one query': (id) => [`select same(1); ${log(id)}; select 2`],
  'schema changes by themselves': (id) => [
    'create table if not exists passing (id serial primary key)',
    'alter table passing alter id set statistics 5',
    'drop table passing',
    log(id),
  ],
  'schema changes in a transaction': (id) =>
    block(id, 'create table brief (id serial primary key)', 'insert into brief default values', 'drop table brief'),
  'temporary tables': (id) => block(id, 'create temp table mine (id int) on commit drop'),
  setval: (id) => [`select setval('numbers', 5)`, log(id)],
  'advisory locks': (id) => block(id, 'select pg_advisory_xact_lock(7)'),
  'row locks': (id) => block(id, 'select from hot for update', 'update hot set n = n + 1'),
  notifications: (id) => block(id, `select pg_notify('news', 'x')`),
  'serializable transactions': (id) => ['begin isolation level serializable', 'table hot', log(id), 'commit'],
  'deferred triggers that write': (id) => block(id, 'insert into job values (1)'),
  'procedures that commit': (id) => [`call commits(${id})`],
  'prepared procedures that commit': (id) => [{ text: 'call commits($1)', values: [id] }],
}

const attempt = async (client: pg.Client, statements: readonly (string | pg.QueryConfig)[]): Promise<string> => {
  for (const statement of statements) {
    const outcome = await outcomeOf(client.query(statement))
    if (outcome === 'ok') continue
    while ((await outcomeOf(client.query('rollback'))) === '57014');
    return outcome
  }
  return 'ok'
}

const isAllowed = (outcome: string): boolean => outcome === 'ok' || outcome === '57014'

let made: Promise<void> | undefined
const makeTables = (): Promise<void> =>
  (made ??= bench.setUp(
    'create table log (id int primary key, n serial)',
    'create table hot as select 0 as n',
    'create sequence numbers',
    'create table job (n int)',
    `create function run_job() returns trigger language plpgsql as 'begin update hot set n = n + 1; return null; end'`,
    'create constraint trigger run after insert on job initially deferred for each row execute function run_job()',
    `create function same(int) returns int language plpgsql as 'begin return $1; end'`,
    `create procedure commits(id int) language plpgsql as 'begin update hot set n = n + 1; commit; insert into log values (id); end'`,
  ))

const places = { 'a node': () => bench.cluster().urlOf(1), 'the cluster endpoint': () => bench.cluster().url }
const cases = Object.entries(places).flatMap((place) =>
  Object.entries(kinds).map((kind) => [...place, ...kind] as const),
)

for (const [place, url, kind, statementsOf] of cases) {
  test(`at ${place} cancels at any moment do no harm to ${kind}`, { skip }, async (context) => {
    await makeTables()
    await bench.setUp('delete from log')
    const outcomes: string[] = []
    const client = await connectTo(url())
    try {
      const untilMs = performance.now() + testSeconds(3) * 1_000
      // The pause between cancels adapts, so that some transactions succeed however long they take.
      let pauseMs = 20
      const cancels = (async () => {
        while (performance.now() < untilMs) await runFor(Math.random() * pauseMs).then(() => cancel(client))
      })()
      while (performance.now() < untilMs && outcomes.every(isAllowed)) {
        outcomes.push(await attempt(client, statementsOf(outcomes.length)))
        pauseMs = outcomes.at(-1) === 'ok' ? Math.max(1, pauseMs * 0.85) : Math.min(500, pauseMs * 1.08)
      }
      await cancels
      outcomes.push(await attempt(client, statementsOf(outcomes.length)))
    } finally {
      await client.end()
    }
    const acknowledged = outcomes.flatMap((outcome, id) => (outcome === 'ok' ? [id] : []))
    context.diagnostic(`${acknowledged.length} of ${outcomes.length} were committed`)
    assert.deepEqual(
      outcomes.filter((outcome) => !isAllowed(outcome)),
      [],
    )
    assert.equal(outcomes.at(-1), 'ok', 'behind the cancels')
    await assertAllEqual(bench.cluster())
    await assertSameCatalogs(bench.cluster())
    assert.equal(await bench.everywhere(`select string_agg(id::text, ',' order by id) from log`), acknowledged.join())
  })
}

const describeUnnamed = (client: pg.Client): Promise<void> =>
  new Promise((resolve, reject) => {
    const submit = (connection: pg.Connection): void => {
      connection.describe({ type: 'S' }, false)
      connection.sync()
    }
    client.query({ submit, handleError: reject, handleReadyForQuery: () => resolve() })
  })

test(
  'a cancel affects only its own statement in a batch of statements that share a transaction',
  { skip },
  async () => {
    await bench.setUp(
      'create table counter as select id, 0 as n from generate_series(0, 5) as id',
      'alter table counter add primary key (id)',
    )
    const untilMs = performance.now() + testSeconds(3) * 2_000
    const counted = await Promise.all(
      [0, 1, 2, 3, 4, 5].map((id) =>
        bench.withClient(1, async (client) => {
          const isCancelled = id < 2
          const cancels = (async () => {
            while (performance.now() < untilMs)
              await runFor(Math.random() * 20).then(() => (isCancelled ? cancel(client) : undefined))
          })()
          let [count, isParsed] = [0, false]
          client.connection.on('parseComplete', () => (isParsed = true))
          while (performance.now() < untilMs) {
            isParsed = false
            const outcome = await outcomeOf(client.query('update counter set n = n + 1 where id = $1', [id]))
            if (outcome === 'ok') count += 1
            else assert.equal(outcome, isCancelled ? '57014' : 'ok')
            // If the error has answered the Parse, its statement does not exist.
            if (!isParsed) assert.match(await outcomeOf(describeUnnamed(client)), /^(26000|57014)$/)
          }
          await cancels
          return count
        }),
      ),
    )
    await assertAllEqual(bench.cluster())
    assert.equal(await bench.everywhere(`select string_agg(n::text, ',' order by id) from counter`), counted.join())
  },
)

test('a procedure that times out while its COMMIT waits for the decoder gets 57014', { skip }, async () => {
  await makeTables()
  await bench.setUp('delete from log')
  const [node] = await bench.cluster().status()
  const decoder = withDescendants([node!.postgresPid!]).find(({ command }) => command.includes('walsender'))
  await bench.withClient(1, async (client) => {
    await client.query('call commits(1)')
    await client.query('set statement_timeout = 700')
    const [outcome] = await whileStopped(decoder!.pid, async () => {
      const running = outcomeOf(client.query('call commits(2)'))
      await runFor(1_200)
      return [running]
    })
    assert.equal(await outcome, '57014')
  })
  await assertAllEqual(bench.cluster())
  assert.equal(await bench.everywhere(`select string_agg(id::text, ',') from log`), '1')
})
