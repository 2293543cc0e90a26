/**
 * Timeouts, cancels and terminations must produce the same responses as on PostgreSQL, up to the end of the connection.
 */
// test:full only: too slow for every commit.
import assert from 'node:assert/strict'
import { after, before, describe, test } from 'node:test'
import { flush, parse, query, sync } from '../../wire/pgwire/messages.ts'
import { connectDirectly, eventually, show, FakeNodeApi, type RawClient } from './testing/fixtures.ts'
import { run } from './testing/scripts.ts'
import { sessionServer, valueOf, type SessionServer } from './testing/server.ts'

let cluster: SessionServer
before(async () => {
  cluster = await sessionServer()
})
after(() => cluster[Symbol.asyncDispose]())

/** An external action on the session, taken after its script has run. */
type Blow = (others: RawClient, pid: string) => Promise<void>

interface Case {
  /** Statements that are sent one at a time, each after the previous response. */
  readonly first: readonly string[]
  /** The messages sent last. They may get any response, or none. */
  readonly last?: readonly Buffer[]
  /** The backend state at which `blow` is run. */
  readonly when?: { readonly wait_event: string } | { readonly state: string }
  readonly blow?: Blow
  /** Statements that are sent after `blow`, unless the session has ended. */
  readonly then?: readonly string[]
}

const cancel: Blow = async (other, pid) => {
  assert.equal(await valueOf(other, `select pg_cancel_backend(${pid})`), 't')
}
const terminate: Blow = async (other, pid) => {
  assert.equal(await valueOf(other, `select pg_terminate_backend(${pid})`), 't')
}
const sleep = 'select pg_sleep(20)'
const asleep = { wait_event: 'PgSleep' }
const idleIn = { state: 'idle in transaction' }

const cases: Readonly<Record<string, Case>> = {
  'statement_timeout of a statement': {
    first: ['set statement_timeout = 30'],
    last: [query(sleep)],
    then: ['select 1'],
  },
  'statement_timeout of a write': {
    first: ['set statement_timeout = 30'],
    last: [query('update t set v = pg_sleep(20)::text')],
    then: ['select v from t where id = 1'],
  },
  'statement_timeout in an extended batch': {
    first: ['set statement_timeout = 30'],
    last: [...run('select 1'), ...run(sleep), ...run('select 2'), sync],
    then: ['select 1'],
  },
  'statement_timeout in a transaction, SET LOCAL': {
    first: ['begin', 'set local statement_timeout = 30', 'insert into t values (10)'],
    last: [query(sleep)],
    then: ['select 1', 'commit', 'show statement_timeout', 'select count(*) from t'],
  },
  idle_in_transaction_session_timeout: {
    first: ['begin', 'insert into t values (10)', 'set idle_in_transaction_session_timeout = 200'],
    then: ['select 1'],
  },
  idle_session_timeout: { first: ['select 1', 'set idle_session_timeout = 200'], then: ['select 1'] },
  'transaction_timeout while a statement runs': {
    first: ['begin', 'insert into t values (10)', 'set transaction_timeout = 300'],
    last: [query(sleep)],
    then: ['select 1'],
  },
  'transaction_timeout of a single statement': { first: ['set transaction_timeout = 60'], last: [query(sleep)] },
  'transaction_timeout while idle': {
    first: ['begin', 'select 1', 'set transaction_timeout = 200'],
    then: ['select 1'],
  },
  'pg_cancel_backend of a statement': {
    first: [],
    last: [query(sleep)],
    when: asleep,
    blow: cancel,
    then: ['select 1'],
  },
  'pg_cancel_backend of a batch': {
    first: [],
    last: [...run('insert into t values (10)'), ...run(sleep), sync],
    when: asleep,
    blow: cancel,
    then: ['select count(*) from t'],
  },
  'pg_cancel_backend in a transaction': {
    first: ['begin', 'insert into t values (10)'],
    last: [query(sleep)],
    when: asleep,
    blow: cancel,
    then: ['select 1', 'rollback', 'select count(*) from t'],
  },
  'pg_cancel_backend of an idle transaction': {
    first: ['begin', 'insert into t values (10)'],
    when: idleIn,
    blow: cancel,
    then: ['select 1', 'commit', 'select count(*) from t'],
  },
  'pg_terminate_backend of a statement': { first: [], last: [query(sleep)], when: asleep, blow: terminate },
  'pg_terminate_backend of a write': {
    first: [],
    last: [query('update t set v = pg_sleep(20)::text')],
    when: asleep,
    blow: terminate,
  },
  'pg_terminate_backend of a batch': {
    first: [],
    last: [parse('p', 'select 1'), ...run('insert into t values (10)'), ...run(sleep), sync],
    when: asleep,
    blow: terminate,
  },
  'pg_terminate_backend of an idle transaction': {
    first: ['begin', 'insert into t values (10)'],
    when: idleIn,
    blow: terminate,
    then: ['commit'],
  },
  'pg_terminate_backend of an idle session': { first: ['select 1'], when: { state: 'idle' }, blow: terminate },
}

/** Runs a case and returns everything that the client receives. */
const told = async (client: RawClient, other: RawClient, one: Case): Promise<string[]> => {
  const pid = (await valueOf(client, 'select pg_backend_pid()')) ?? ''
  const answers: string[] = []
  const answer = async (): Promise<void> => {
    answers.push(...(await client.until('Z')).map(show), client.closed ? '(closed)' : '')
  }
  for (const sql of one.first) {
    client.send(query(sql))
    await answer()
  }
  if (one.last !== undefined) client.send(...one.last)
  const { when, blow } = one
  if (when !== undefined) {
    const [[column, value] = ['', '']] = Object.entries(when)
    await eventually(`${column} is ${value}`, async () => {
      const found = await valueOf(other, `select ${column} from pg_stat_activity where pid = ${pid}`)
      return found === value
    })
  }
  await blow?.(other, pid)
  if (one.last !== undefined) await answer()
  else if (blow !== cancel) {
    // The session is idle, so the server sends an unsolicited error and closes the connection.
    answers.push(...(await client.until('never')).map(show))
    assert.ok(client.closed)
  }
  for (const sql of one.then ?? []) {
    if (client.closed) break
    client.send(query(sql))
    await answer()
  }
  return answers
}

describe('timeouts, cancels and terminations are reported as in PostgreSQL', () => {
  let number = 0
  for (const [name, one] of Object.entries(cases))
    test(name, async () => {
      const [bareName, oursName] = await cluster.createDatabasePair(`timeouts${number++}`)
      const other = await connectDirectly(cluster.server, 'template1')
      const bare = await connectDirectly(cluster.server, bareName)
      const nodeApi = new FakeNodeApi()
      await using through = await cluster.connectSession(oursName, nodeApi)
      const expected = await told(bare, other, one)
      assert.deepEqual(await told(through.client, other, one), expected)
      assert.equal(nodeApi.nonces.size, 0)
      await bare.end()
      await other.end()
    })
})

test('lock_timeout ends a lock wait as in PostgreSQL', async () => {
  const [bareName, oursName] = await cluster.createDatabasePair('locks')
  const answers: string[][] = []
  for (const name of [bareName, oursName]) {
    const holder = await connectDirectly(cluster.server, name)
    await holder.query('begin; update t set v = 1 where id = 1')
    await using through = name === oursName ? await cluster.connectSession(name, new FakeNodeApi()) : undefined
    const client = through?.client ?? (await connectDirectly(cluster.server, name))
    const seen = [
      ...(await client.query('set lock_timeout = 30')),
      ...(await client.query('update t set v = 2 where id = 1')),
      ...(await client.query('begin; select * from t where id = 1 for update')),
      ...(await client.query('rollback')),
      ...(await client.query('select v from t where id = 2')),
    ]
    answers.push(seen)
    await client.end()
    await holder.end()
  }
  assert.deepEqual(answers[1], answers[0])
  assert.ok(answers[0]?.some((line) => line.includes('55P03') || line.includes('C55P03')))
})

test('the idle timeouts do not apply in the middle of a batch, and apply again after it', async () => {
  const [, name] = await cluster.createDatabasePair('paused')
  const pauses = [
    { send: run('select 1'), until: 'C', sqlState: '57P05' },
    { send: run('begin'), until: 'C', sqlState: '25P03' },
    { send: [parse('', 'select 1')], until: '1', sqlState: '57P05' },
  ]
  const timeouts = "set idle_in_transaction_session_timeout = '1s'; set idle_session_timeout = '1s'"
  for (const { send, until, sqlState } of pauses) {
    await using through = await cluster.connectSession(name, new FakeNodeApi())
    const { client } = through
    client.send(query(timeouts), ...send, flush)
    await client.until('Z')
    await client.until(until)
    // Another session's timeout starts later, and so proves that the time has passed.
    const witness = await connectDirectly(cluster.server, name)
    await witness.query(timeouts)
    await witness.until('never')
    client.send(sync)
    assert.match((await client.until('never')).map(show).join('\n'), new RegExp(`^Z .*\\nE C${sqlState}`))
  }
})

test('a short idle timeout does not end an implicit transaction while the agent gets no CPU', async () => {
  const [, name] = await cluster.createDatabasePair('starved')
  await using through = await cluster.connectSession(name, new FakeNodeApi())
  const { client } = through
  await client.query('set idle_in_transaction_session_timeout = 100')
  for (const sql of ['select 1', 'insert into t values (10)']) {
    client.send(...run(sql), flush)
    await client.until('C')
    // The session runs in this thread.
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 300)
    client.send(sync)
    assert.deepEqual((await client.until('Z')).map(show), ['Z "I"'])
  }
})
