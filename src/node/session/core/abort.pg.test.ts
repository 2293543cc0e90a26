// test:full only: too slow for every commit.
import assert from 'node:assert/strict'
import { after, before, beforeEach, afterEach, describe, test } from 'node:test'
import { nodeId, position } from '../../../core/ids.ts'
import {
  bindPlain,
  close,
  copyData,
  copyDone,
  describe as describeMessage,
  execute,
  flush,
  parse,
  query,
  sync,
} from '../../../wire/pgwire/messages.ts'
import type { Conflict } from '../../contract.ts'
import {
  connectDirectly,
  eventually,
  show,
  FakeNodeApi,
  type RawClient,
  type SessionConnection,
} from '../testing/fixtures.ts'
import { run } from '../testing/scripts.ts'
import { sessionServer, valueOf, type SessionServer } from '../testing/server.ts'

const conflict: Conflict = {
  table: 'public.t',
  key: 'Key (id)=(1)',
  winner: nodeId(2),
  position: position(7),
  reason: 'brute_force',
}
const lost = /^E C40001; DKey \(id\)=\(1\) of table "public.t" was changed by node n2 at position 7/

const lostThenIdle = new RegExp(`${lost.source}[^\n]*\n`, 'm')

let cluster: SessionServer
before(async () => {
  cluster = await sessionServer()
})
after(() => cluster[Symbol.asyncDispose]())

describe('brute-force abort', () => {
  let admin: RawClient
  let database: string
  let terminated: number
  let count = 0
  beforeEach(async () => {
    ;[, database] = await cluster.createDatabasePair(`b${count++}`)
    admin = await connectDirectly(cluster.server, database)
    terminated = 0
  })
  afterEach(() => admin.end())

  const open = async (nodeApi: FakeNodeApi): Promise<SessionConnection> => {
    let pid = 0
    const through = await cluster.connectSession(database, nodeApi, {
      terminateBackend: async () => {
        terminated++
        // Use a separate connection: the client sees the termination before this query returns, and the test then uses
        // `admin`.
        const ender = await connectDirectly(cluster.server, database)
        await ender.query(`select pg_terminate_backend(${pid})`)
        await ender.end()
      },
    })
    pid = through.pid
    return through
  }
  const seenAs = (pid: number, condition: string): Promise<unknown> =>
    eventually(condition, () =>
      valueOf(admin, `select true where exists (select from pg_stat_activity where pid = ${pid} and ${condition})`),
    )

  test('an idle transaction releases its locks within 20 ms (95th percentile)', async (t) => {
    const nodeApi = new FakeNodeApi()
    await using through = await open(nodeApi)
    const percentile = async (): Promise<number> => {
      const times: number[] = []
      for (let round = 0; round < 40; round++) {
        await through.client.query('begin')
        await through.client.query('update t set v = v where id = 1')
        const from = performance.now()
        await through.participant.abort(conflict)
        times.push(performance.now() - from)
        await through.client.query('rollback')
      }
      return times.sort((a, b) => a - b)[37] ?? Infinity
    }
    // Other load on the machine can slow a round down, so one fast round is enough.
    let best = Infinity
    for (let round = 0; round < 5 && best >= 20; round++) best = Math.min(best, await percentile())
    t.diagnostic(`${best.toFixed(1)} ms`)
    assert.ok(best < 20, `${best} ms`)
    assert.equal(terminated, 0)
  })

  test('a statement that swallows cancels is cancelled repeatedly, and finally its backend is terminated with 40001', async () => {
    const nodeApi = new FakeNodeApi()
    await using through = await open(nodeApi)
    await admin.query(`create function stubborn(times int) returns void language plpgsql as $$ begin
      for i in 1..times loop
        begin perform pg_sleep(60); exception when query_canceled then null; end;
      end loop; end $$`)
    await through.client.query('begin')
    await through.client.query("update t set v = 'mine' where id = 1")
    through.client.send(query('select stubborn(3)'))
    await seenAs(through.pid, `wait_event = 'PgSleep'`)
    await through.participant.abort(conflict)
    assert.match((await through.client.until('Z')).map(show)[0] ?? '', lost)
    assert.equal(terminated, 0, 'three cancels were enough')
    await through.client.query('rollback')
    await through.client.query('begin')
    await through.client.query("update t set v = 'mine' where id = 1")
    through.client.send(query('select stubborn(1000)'))
    await seenAs(through.pid, `wait_event = 'PgSleep'`)
    await through.participant.abort(conflict)
    const words = (await through.client.until('never')).map(show).at(-1) ?? ''
    assert.match(words, lost)
    assert.match(words, /VFATAL$/)
    assert.equal(terminated, 1)
    await through.session.closed
    assert.equal(await valueOf(admin, 'select v from t where id = 1'), 'v1')
  })

  test('a transaction is rolled back even if its client has not read the last response', async () => {
    const nodeApi = new FakeNodeApi()
    await using through = await open(nodeApi)
    await through.client.query('begin')
    await through.client.query("update t set v = 'mine' where id = 1")
    through.client.socket.pause()
    through.client.send(query("select repeat('x', 1000) from generate_series(1, 6000)"))
    await seenAs(through.pid, `state = 'idle in transaction' and query like '%repeat%' or wait_event = 'ClientWrite'`)
    await through.participant.abort(conflict)
    assert.equal(terminated, 0)
    through.client.socket.resume()
    await through.client.until('Z')
  })

  for (const [state, firstRow, error] of [
    ['running', '300\ta\n', lost],
    ['failed', 'no number\ta\n', /^E C22P02/],
  ] as const) {
    test(`an abort keeps the session if the client has sent only part of a message of a ${state} COPY`, async () => {
      await using through = await open(new FakeNodeApi())
      const { client } = through
      await client.query('begin')
      await client.query("update t set v = 'mine' where id = 1")
      await client.query('savepoint before_copy')
      client.send(query('copy t from stdin'))
      await client.until('G')
      const message = copyData(Buffer.from(`301\t${'x'.repeat(1000)}\n`))
      client.send(copyData(Buffer.from(firstRow)), message.subarray(0, 100))
      if (state === 'failed') await seenAs(through.pid, `state = 'idle in transaction (aborted)'`)
      else
        await eventually('the first row has been read', () =>
          valueOf(admin, `select true from pg_stat_progress_copy where pid = ${through.pid} and bytes_processed > 0`),
        )
      const aborted = through.participant.abort(conflict)
      const response = (await client.until('Z')).map(show)
      await aborted
      assert.match(response[0] ?? '', error)
      client.send(message.subarray(100), copyDone)
      assert.deepEqual(await client.query('rollback'), ['C "ROLLBACK\\u0000"', 'Z "I"'])
      assert.equal(terminated, 0)
      assert.equal(await valueOf(admin, 'select count(*) from t where id >= 300'), '0')
    })
  }

  test('if a failed transaction loses its savepoints to an abort, ROLLBACK TO reports the conflict', async () => {
    await using through = await open(new FakeNodeApi())
    const { client } = through
    for (const rollbackTo of [[query('rollback to s')], [...run('rollback to s'), sync]]) {
      await client.query("begin; update t set v = 'mine' where id = 1; savepoint s; select 1 / 0")
      await through.participant.abort(conflict)
      client.send(...rollbackTo)
      const [error, status] = (await client.until('Z')).map(show).slice(-2)
      assert.match(error ?? '', lost)
      assert.equal(status, 'Z "E"')
      await client.query('rollback; begin')
      assert.match((await client.query('rollback to s'))[0] ?? '', /^E C3B001/)
      await client.query('rollback')
    }
  })

  test('COMMIT does not wait for a client that does not read', async () => {
    const nodeApi = new FakeNodeApi()
    await using through = await open(nodeApi)
    let committed = false
    nodeApi.plans.push(async (submission) => {
      const outcome = await nodeApi.commit(submission)
      committed = true
      return outcome
    })
    through.client.socket.pause()
    const rows = "insert into t select g, repeat('x', 1000) from generate_series(1000, 3000) g returning *"
    through.client.send(query(rows))
    // The client resumes reading only when the node has committed or the backend is blocked on output.
    await eventually('it is drained or committed', async () => {
      if (committed) return true
      const blocked = await valueOf(admin, `select wait_event from pg_stat_activity where pid = ${through.pid}`)
      return blocked === 'ClientWrite'
    })
    through.client.socket.resume()
    await through.client.until('Z')
    assert.equal(nodeApi.submissions.length, 1)
  })

  test('a read outside a transaction gets a grace period and is then cancelled with 40001', async () => {
    const nodeApi = new FakeNodeApi()
    await using through = await open(nodeApi)
    through.client.send(query('select count(*), pg_sleep(0.1) from t'))
    await seenAs(through.pid, `wait_event = 'PgSleep'`)
    await through.participant.abort(conflict)
    assert.ok(
      !(await through.client.until('Z')).map(show).some((line) => line.startsWith('E')),
      'the statement finished in time',
    )
    through.client.send(...run('select id, v, pg_sleep(60) from t'), sync)
    await seenAs(through.pid, `wait_event = 'PgSleep'`)
    await through.participant.abort(conflict)
    const answer = (await through.client.until('Z')).map(show)
    assert.match(answer.at(-2) ?? '', lost)
    assert.equal(answer.at(-1), 'Z "I"')
    assert.equal(terminated, 0)
    assert.equal(await valueOf(through.client, 'select 7'), '7')
    // A statement that is already prepared takes the fast path.
    through.client.send(parse('nap', 'select id, v, pg_sleep(60) from t'), sync)
    await through.client.until('Z')
    through.client.send(bindPlain('', 'nap'), execute(''), sync)
    await seenAs(through.pid, `wait_event = 'PgSleep'`)
    await through.participant.abort(conflict)
    assert.match((await through.client.until('Z')).map(show).join('\n'), lostThenIdle)
    assert.equal(await valueOf(through.client, 'select 8'), '8')
  })

  test('an aborted VACUUM FULL is retried automatically', async () => {
    const nodeApi = new FakeNodeApi()
    nodeApi.at = 9
    await using through = await open(nodeApi)
    await admin.query('begin')
    await admin.query('select from t')
    through.client.send(query('vacuum full t'))
    await seenAs(through.pid, `wait_event_type = 'Lock'`)
    await through.participant.abort(conflict)
    await seenAs(through.pid, `wait_event_type = 'Lock'`)
    await admin.query('commit')
    assert.deepEqual((await through.client.until('Z')).map(show), ['C "VACUUM\\u0000"', 'Z "I"'])
  })

  test('an abort in the middle of a flushed batch is reported before the Sync, and the next transaction can write', async () => {
    const nodeApi = new FakeNodeApi()
    await using through = await open(nodeApi)
    for (const begin of [false, true]) {
      if (begin) await through.client.query('begin')
      through.client.send(parse('', "update t set v = 'x' where id = 1"), bindPlain('', ''), execute(''), flush)
      await through.client.until('C')
      await through.participant.abort(conflict)
      assert.equal(await valueOf(admin, 'select v from t where id = 1 for update'), 'v1')
      through.client.send(...run('select 1'), flush)
      assert.match((await through.client.until('E')).map(show).at(-1) ?? '', lost)
      through.client.send(...run('select 1'), sync)
      assert.deepEqual((await through.client.until('Z')).map(show), [begin ? 'Z "E"' : 'Z "I"'])
      if (begin) await through.client.query('rollback')
    }
  })

  test('an abort is reported on execution instead of on Parse, and statements prepared meanwhile remain usable', async () => {
    const nodeApi = new FakeNodeApi()
    await using through = await open(nodeApi)
    const say = async (...send: Buffer[]): Promise<string[]> => {
      through.client.send(...send, sync)
      return (await through.client.until('Z')).map(show)
    }
    await through.client.query('begin isolation level repeatable read')
    await through.client.query("update t set v = 'mine' where id = 1")
    await through.participant.abort(conflict)
    assert.deepEqual(await say(), ['Z "T"'])
    assert.deepEqual(await say(parse('p', "update t set v = 'later' where id = 1"), describeMessage('S', 'p')), [
      '1',
      't 0000',
      'n',
      'Z "T"',
    ])
    assert.deepEqual(await say(parse('r', 'rollback')), ['1', 'Z "T"'])
    assert.deepEqual(await say(parse('', 'select 7')), ['1', 'Z "T"'])
    assert.equal(await valueOf(admin, 'select v from t where id = 1 for update nowait'), 'v1')
    assert.equal(
      await valueOf(admin, `select state from pg_stat_activity where pid = ${through.pid}`),
      'idle in transaction (aborted)',
    )
    const [first, ...rest] = await say(bindPlain('', 'p'), execute(''))
    assert.match(first ?? '', lost)
    assert.deepEqual(rest, ['Z "E"'])
    assert.match((await say(parse('q', 'select 1')))[0] ?? '', /^E C25P02/)
    assert.deepEqual(await say(bindPlain('', 'r'), execute('')), ['2', 'C "ROLLBACK\\u0000"', 'Z "I"'])
    assert.equal((await say(bindPlain('', ''), execute('')))[2], 'C "SELECT 1\\u0000"')
    assert.deepEqual(await say(bindPlain('', 'p'), execute('')), ['2', 'C "UPDATE 1\\u0000"', 'Z "I"'])
    assert.equal(nodeApi.submissions.length, 1, 'the prepared statement keeps its classification')
  })

  test('a ROLLBACK prepared and executed in one batch gets no conflict error, but a failing Parse does', async () => {
    const nodeApi = new FakeNodeApi()
    await using through = await open(nodeApi)
    const say = async (...send: Buffer[]): Promise<string[]> => {
      through.client.send(...send, sync)
      return (await through.client.until('Z')).map(show)
    }
    await through.client.query('begin')
    await through.client.query('create temp table mine (v text)')
    await through.participant.abort(conflict)
    assert.deepEqual(await say(parse('r', 'rollback'), bindPlain('', 'r'), describeMessage('P', ''), execute('')), [
      '1',
      '2',
      'n',
      'C "ROLLBACK\\u0000"',
      'Z "I"',
    ])
    await through.client.query('begin')
    await through.client.query('create temp table mine (v text)')
    await through.participant.abort(conflict)
    const [first, ...rest] = await say(parse('p', 'select v from mine'))
    assert.match(first ?? '', lost)
    assert.deepEqual(rest, ['Z "E"'])
    assert.deepEqual(await say(bindPlain('', 'r'), execute('')), ['2', 'C "ROLLBACK\\u0000"', 'Z "I"'])
  })

  test('DDL that is committed from the journal either preserves the session state or ends the session', async () => {
    const [, database] = await cluster.createDatabasePair('state')
    const nodeApi = new FakeNodeApi()
    const away = async (before: string, ...inside: string[]): Promise<string[]> => {
      await using through = await cluster.connectSession(database, nodeApi)
      await through.client.query(before)
      nodeApi.plans.push(async ({ participant }) => {
        await participant.abort(conflict)
        assert.equal(await participant.commit(), false)
        return { kind: 'committed', position: position(9), local: false }
      })
      for (const text of ['begin', ...inside]) await through.client.query(text)
      return [...(await through.client.query('commit')), ...(await through.client.query('select 1'))]
    }
    const told = (answers: string[]): string[] =>
      answers.filter((answer) => /^[EC]/.test(answer)).map((answer) => answer.slice(0, 8))
    const [lives, ends] = [
      ['C "COMMIT', 'C "SELECT'],
      ['C "COMMIT', 'E C57P01'],
    ].map((words) => words.map((word) => word.slice(0, 8)))
    // A setting with a dot in its name is not listed anywhere. The session ends only if the function has really set one.
    await using direct = await cluster.connectSession(database, new FakeNodeApi())
    await direct.client.query(
      `create function public.sets() returns text language sql as $$ select set_config('a.b', 'c', false) $$`,
    )
    assert.deepEqual(told(await away('', 'alter table t add column s text default public.sets()')), ends)
    assert.deepEqual(told(await away('', 'alter table t rename to t2')), lives)
    assert.deepEqual(told(await away('', 'create table u (id int)', 'create index on u (id)')), lives)
    assert.deepEqual(told(await away('', 'alter table t rename to t2', 'create temp table mine (v text)')), ends)
    assert.deepEqual(told(await away('create temp table mine (v int)', 'alter table mine add w int')), ends)
    assert.deepEqual(told(await away('create temp table mine (v int)', 'alter table t rename to t2')), lives)
    await direct.client.query(`create function quiet() returns int language plpgsql as $$ begin
      create temp table if not exists seen (id int); return 1; end $$`)
    assert.deepEqual(told(await away('', 'alter table t add column n int default quiet()')), ends)
  })

  test('AND CHAIN starts a new transaction even if the first was committed from the journal', async () => {
    const nodeApi = new FakeNodeApi()
    await using through = await open(nodeApi)
    nodeApi.plans.push(async ({ participant }) => {
      await participant.abort(conflict)
      assert.equal(await participant.commit(), false)
      return { kind: 'committed', position: position(9), local: false }
    })
    await through.client.query('begin isolation level repeatable read')
    await through.client.query("update t set v = 'one' where id = 1")
    assert.deepEqual(await through.client.query('commit and chain'), ['C "COMMIT\\u0000"', 'Z "T"'])
    assert.equal(await valueOf(through.client, 'show transaction_isolation'), 'repeatable read')
    await through.client.query("update t set v = 'two' where id = 2")
    assert.deepEqual(await through.client.query('commit'), ['C "COMMIT\\u0000"', 'Z "I"'])
    assert.equal(await valueOf(admin, 'select v from t where id = 2'), 'two')
  })

  test('end() interrupts a batch or transaction, but lets a submitted transaction get its outcome first', async () => {
    const nodeApi = new FakeNodeApi()
    const midBatch = await open(nodeApi)
    midBatch.client.send(...run('insert into t values (500)'), flush)
    await midBatch.client.until('C')
    midBatch.session.end()
    assert.match((await midBatch.client.until('never')).map(show).at(-1) ?? '', /^E C57P01.*VFATAL/)
    await midBatch[Symbol.asyncDispose]()
    const submitted = await open(nodeApi)
    nodeApi.plans.push((submission) => {
      submitted.session.end()
      return nodeApi.commit(submission)
    })
    submitted.client.send(query('insert into t values (501)'))
    const answer = (await submitted.client.until('never')).map(show)
    assert.deepEqual(answer.slice(0, 2), ['C "INSERT 0 1\\u0000"', 'Z "I"'])
    assert.match(answer.at(-1) ?? '', /^E C57P01.*VFATAL/)
    await submitted[Symbol.asyncDispose]()
    assert.equal(await valueOf(admin, "select string_agg(id::text, ',') from t where id >= 500"), '501')
  })
})

test('unsupported features are rejected with an error that names them', async () => {
  const [, database] = await cluster.createDatabasePair('refusals')
  await using through = await cluster.connectSession(database, new FakeNodeApi())
  for (const [sql, words] of [
    ["prepare transaction 'x'", /0A000.*two-phase commit is not supported/],
    ["commit prepared 'x'", /0A000.*two-phase commit is not supported/],
    [
      "do $$ begin execute 'notify a'; end $$",
      /0A000.*this form of NOTIFY inside a function or DO block is not supported/,
    ],
  ] as const) {
    for (const answer of [
      await through.client.query(sql),
      await (async () => {
        through.client.send(...run(sql), sync)
        return (await through.client.until('Z')).map(show)
      })(),
    ]) {
      assert.match(answer.at(-2) ?? '', words)
      assert.equal(answer.at(-1), 'Z "I"')
    }
  }
})

describe('the unnamed statement', () => {
  const [earlier, rejected] = ["update t set v = 'again' where id = 1", "prepare transaction 'x'"]
  const runAgain = [bindPlain('', ''), execute(''), sync]
  const undo = [bindPlain('', 'undo'), execute(''), sync]
  const skippedParse = [execute('missing'), ...run('select 1'), sync]
  let through: SessionConnection
  let admin: RawClient
  let count = 0
  const response = async (): Promise<string> => (await through.client.until('Z')).map(show).join('\n')
  const ask = (...messages: Buffer[]): Promise<string> => {
    through.client.send(...messages)
    return response()
  }
  const abortWhileSleeping = async (...messages: Buffer[]): Promise<string> => {
    through.client.send(...messages)
    const isSleeping = `select true from pg_stat_activity where pid = ${through.pid} and wait_event = 'PgSleep'`
    await eventually('the statement sleeps', () => valueOf(admin, isSleeping))
    await through.participant.abort(conflict)
    return response()
  }
  beforeEach(async () => {
    const [, database] = await cluster.createDatabasePair(`unnamed${count++}`)
    admin = await connectDirectly(cluster.server, database)
    through = await cluster.connectSession(database, new FakeNodeApi())
    await ask(parse('undo', 'rollback'), sync)
  })
  afterEach(async () => {
    await through[Symbol.asyncDispose]()
    await admin.end()
  })

  test('is destroyed by a Query or Parse that the agent rejects, and no skipped Parse revives it', async () => {
    for (const request of [[query(rejected)], [parse('', rejected), sync], [...run(earlier), ...run(rejected), sync]]) {
      for (const use of [runAgain, [describeMessage('S', ''), sync]]) {
        await ask(...run(earlier), sync)
        assert.match(await ask(...request), /^E C0A000/m)
        await ask(...skippedParse)
        assert.match(await ask(...use), /^E C26000/)
      }
    }
  })

  test('is destroyed by a Parse that receives a conflict', async () => {
    await ask(...run('begin'), ...run(earlier), sync)
    await through.participant.abort(conflict)
    assert.match(await ask(...run('select 1'), sync), lost)
    await ask(...undo)
    assert.match(await ask(...runAgain), /^E C26000/)
    await ask(...run('begin'), ...run(earlier), sync)
    const isParsed = (await abortWhileSleeping(...run('select pg_sleep(60)'), sync)).startsWith('1')
    await ask(...undo)
    assert.match(await ask(describeMessage('S', ''), sync), isParsed ? /pg_sleep/ : /^E C26000/)
  })

  test('survives a Parse that follows an error', async () => {
    for (const skipped of ['select 1', rejected]) {
      await ask(...run(earlier), sync)
      assert.match(await ask(execute('missing'), ...run(skipped), sync), /^E C34000/)
      assert.match(await ask(...runAgain), /UPDATE 1/)
    }
  })

  test('survives a Parse that follows a conflict, even if the server has run that Parse', async () => {
    const swallowsCancel = 'do $$ begin perform pg_sleep(60); exception when query_canceled then null; end $$'
    for (const sleep of ['select pg_sleep(60)', swallowsCancel]) {
      await ask(close('S', 'sleep'), parse('sleep', sleep), ...run('begin'), ...run(earlier), sync)
      assert.match(await abortWhileSleeping(bindPlain('', 'sleep'), execute(''), ...run('select 1'), sync), lost)
      await ask(...undo)
      assert.match(await ask(...runAgain), /UPDATE 1/)
    }
  })
})
