// test:full only: too slow for every commit.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { position } from '../../../core/ids.ts'
import { bindPlain, execute, parse, sync } from '../../../wire/pgwire/messages.ts'
import { eventually, show, FakeNodeApi, type SessionConnection } from '../testing/fixtures.ts'
import { sessionServer, type SessionServer } from '../testing/server.ts'

let cluster: SessionServer
before(async () => {
  cluster = await sessionServer()
})
after(() => cluster[Symbol.asyncDispose]())

interface Bench extends AsyncDisposable {
  readonly through: SessionConnection
  readonly nodeApi: FakeNodeApi
  /** The reservation requests and releases, in order. */
  readonly log: string[]
  readonly state: { onAcquire: () => Promise<void> | undefined }
  say(...texts: string[]): Promise<string[]>
}

let databases = 0
const open = async (): Promise<Bench> => {
  const [, database] = await cluster.createDatabasePair(`turn${databases++}`)
  const nodeApi = new FakeNodeApi()
  const log: string[] = []
  const held = new Set<string>()
  const state: Bench['state'] = { onAcquire: () => undefined }
  nodeApi.createReservation = () => ({
    isExhausted: false,
    waitForMigrations: () => Promise.resolve(),
    acquire(tables) {
      const more = [tables].flat().filter((table) => !held.has(table))
      if (more.length === 0) return undefined
      log.push(`take ${more.join(' ')}`)
      for (const table of more) held.add(table)
      return state.onAcquire()
    },
    release() {
      if (held.size > 0) log.push('release')
      held.clear()
    },
  })
  const through = await cluster.connectSession(database, nodeApi)
  return {
    through,
    nodeApi,
    log,
    state,
    async say(...texts) {
      const answers: string[] = []
      for (const text of texts) answers.push(...(await through.client.query(text)))
      return answers.filter((answer) => /^[EC]/.test(answer))
    },
    [Symbol.asyncDispose]: () => through[Symbol.asyncDispose](),
  }
}

test('an explicit transaction reserves each table once, before it sends DDL for that table', async () => {
  await using bench = await open()
  const { log } = bench
  await bench.say('begin', 'insert into t values (9)', 'alter table t add column x int', 'create index i on t (x)')
  assert.deepEqual(log, ['take allwrite.t'])
  await bench.say('alter table child add column x int')
  assert.deepEqual(log.splice(0), ['take allwrite.t', 'take allwrite.child'])
  await bench.say('commit')
  assert.deepEqual(log.splice(0), ['release'])
  // Tables are also found through an index name, and on both sides of a foreign key.
  await bench.say('begin', 'drop index i', 'savepoint s', 'drop table parent cascade', 'rollback')
  assert.deepEqual(log.splice(0), ['take allwrite.t', 'take allwrite.child allwrite.parent', 'release'])
})

test('TRUNCATE requests a reservation like DDL, and LOCK TABLE only after a lost conflict', async () => {
  await using bench = await open()
  const lock = ['begin', 'lock table t in share mode', 'commit']
  await bench.say('begin', 'truncate t', 'rollback')
  assert.deepEqual(bench.log.splice(0), ['take allwrite.t', 'release'])
  await bench.say(...lock)
  assert.deepEqual(bench.log, [])
  await bench.say('begin', 'insert into t values (9)')
  await bench.through.participant.abort({
    table: 'public.t',
    key: undefined,
    winner: undefined,
    position: position(7),
    reason: 'brute_force',
  })
  await bench.say('rollback', ...lock)
  assert.deepEqual(bench.log, ['take allwrite.t', 'release'])
})

test('DDL in the extended protocol also requests a reservation', async () => {
  await using bench = await open()
  const { client } = bench.through
  for (const text of ['begin', 'alter table t add column x int', 'commit']) {
    client.send(parse('', text), bindPlain('', ''), execute(''), sync)
    const answers = (await client.until('Z')).map(show)
    assert(!answers.some((answer) => answer.startsWith('E')), answers.join('\n'))
  }
  assert.deepEqual(bench.log, ['take allwrite.t', 'release'])
})

test('no reservation is requested outside a transaction block, or for new, missing or temporary tables', async () => {
  await using bench = await open()
  await bench.say('alter table t add column x int')
  const answers = await bench.say(
    'begin',
    'create table own (id int primary key)',
    'alter table own add column v int',
    'create index on own (v)',
    'create temp table mine (id int)',
    'alter table mine add column v int',
    'alter table nobody add column v int',
    'rollback',
  )
  assert.equal(answers.filter((answer) => answer.startsWith('E')).length, 1, answers.join('\n'))
  assert.deepEqual(bench.log, [])
})

test('a session that ends releases its reservation', async () => {
  const bench = await open()
  await bench.say('begin', 'alter table t add column x int')
  await bench[Symbol.asyncDispose]()
  assert.deepEqual(bench.log, ['take allwrite.t', 'release'])
})

test('an aborted transaction releases its reservation before the client ends it', async () => {
  await using bench = await open()
  await bench.say('begin', 'alter table t add column x int')
  await bench.through.participant.abort({
    table: 'public.t',
    key: undefined,
    winner: undefined,
    position: position(7),
    reason: 'brute_force',
  })
  await eventually('the reservation is released', () => bench.log.includes('release'))
  const answers = await bench.say('select 1', 'rollback')
  assert.match(answers[0] ?? '', /^E C40001/)
})

test('an error releases the reservation, unless a savepoint keeps the locks', async () => {
  await using bench = await open()
  await bench.say('begin', 'alter table t add column x int', 'select 1 / 0')
  assert.deepEqual(bench.log.splice(0), ['take allwrite.t', 'release'])
  await bench.say('rollback', 'begin', 'alter table t add column x int', 'savepoint s', 'select 1 / 0')
  assert.deepEqual(bench.log, ['take allwrite.t'])
})

test('a cancel ends the wait for a reservation and fails the statement', async () => {
  await using bench = await open()
  bench.state.onAcquire = () => new Promise(() => setImmediate(() => void bench.through.session.cancel()))
  await bench.say('begin')
  const answers = await bench.say('alter table t add column x int')
  assert.match(answers.join('\n'), /^E C57014/)
  assert.deepEqual(await bench.say('rollback'), ['C "ROLLBACK\\u0000"'])
})

test('a cancel ends DDL that is waiting for the node to catch up, and rolls back its transaction', async () => {
  await using bench = await open()
  bench.nodeApi.catchUp = () => new Promise(() => setImmediate(() => void bench.through.session.cancel()))
  const cancelled = /^E C57014/
  assert.match((await bench.say('create table never (id int)')).join('\n'), cancelled)
  assert.match((await bench.say('insert into t values (9); create table never (id int)')).at(-1) ?? '', cancelled)
  assert.match((await bench.say('begin', 'create table never (id int)')).at(-1) ?? '', cancelled)
  assert.deepEqual(await bench.say('commit'), ['C "ROLLBACK\\u0000"'])
  const { client } = bench.through
  client.send(parse('', 'create table never (id int)'), bindPlain('', ''), execute(''), sync)
  assert.deepEqual(
    (await client.until('Z')).map((message) => show(message).slice(0, 8)),
    ['E C57014', 'Z "I"'],
  )
  assert.deepEqual(await bench.say("select from t where id = 9 or to_regclass('never') is not null"), [
    'C "SELECT 0\\u0000"',
  ])
  assert.deepEqual(bench.nodeApi.submissions, [])
})

test('at REPEATABLE READ, the early position is that of the query for the tables to reserve', async () => {
  await using bench = await open()
  bench.state.onAcquire = () => void (bench.nodeApi.at = 50)
  await bench.say('begin isolation level repeatable read', 'alter table t add column x int', 'commit')
  assert.equal(bench.nodeApi.submissions.at(-1)?.early, position(1))
  await bench.say('begin', 'alter table t add column y int', 'commit')
  assert.equal(bench.nodeApi.submissions.at(-1)?.early, position(50))
})
