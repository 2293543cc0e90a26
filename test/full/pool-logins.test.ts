/** A new client of the pool gets a new session: its login is checked, and nothing of an earlier client shows (G29). */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import type { Socket } from 'node:net'
import { after, afterEach, before, test } from 'node:test'
import type { Client } from 'pg'
import { connectTo } from '#testing/cluster-client.ts'
import { needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { outcomeOf } from '#testing/errors.ts'
import { startProxy, type ProxyProcess } from '#testing/proxy.ts'
import { until, untilSucceeds } from '#testing/wait.ts'

const skip = needsCluster
let cluster: Cluster
/** A second proxy, whose clients share one backend. */
let narrow: ProxyProcess
let admin: Client
let writeNode = 1
const opened: Client[] = []

const open = async (base: string, role = 'app', more: Partial<URL> = {}): Promise<Client> => {
  const client = await connectTo(Object.assign(new URL(base), { username: role, password: 'word', ...more }).href)
  opened.push(client)
  return client
}
const value = async (client: Client, text: string, values: unknown[] = []): Promise<unknown> =>
  (await client.query({ text, values, rowMode: 'array' })).rows[0]?.[0]
/** Runs statements in a session of their own, and returns the value of the last one. */
const visit = async (base: string, statements: readonly string[], role = 'app'): Promise<unknown> => {
  const client = await open(base, role)
  let last: unknown
  for (const sql of statements) last = await value(client, sql)
  await client.end()
  return last
}
const move = () => cluster.command(['write-node', `n${(writeNode = 3 - writeNode)}`, '--database', 'postgres'])
const createRole = (role: string, more = '') => admin.query(`create role ${role} login password 'word' ${more}`)
const backend = 'select backend_start::text from pg_stat_get_activity(allwrite.raw_pg_backend_pid())'

before(async () => {
  if (skip) return
  cluster = await startCluster({ nodes: 2, args: ['--threads', '1'] })
  await cluster.command(['write-node', 'n1'])
  narrow = await startProxy(cluster, 'cluster', ['--threads', '1', '--pool', 'nodeConnectionsMax=1'])
  admin = await connectTo(cluster.url)
  await createRole('app')
  await admin.query(`alter default privileges grant all on tables to public;
    create function new_year() returns timestamptz language plpgsql as $$ begin return timestamptz '2027-01-01'; end $$;
    create table stamped (at timestamptz);
    create function stamp() returns trigger language plpgsql as $$ begin new.at := 'now'; return new; end $$;
    create trigger stamp before insert on stamped for each row execute function stamp();
    create function enter() returns text language plpgsql as $$ begin return set_config('by.body', 'a', true); end $$;
    create function with_clause() returns int language sql set by.clause = 'a' as 'select 1';
    create schema one create table item (a int); create schema two create table item (b text);
    grant usage on schema one, two to public;
    set local search_path = one;
    create function public.blank() returns text language plpgsql as $$ declare r item; begin r := row(1); return to_json(r); end $$`)
})
afterEach(() => Promise.all(opened.splice(0).map((client) => client.end())))
after(async () => {
  await admin?.end()
  await narrow?.[Symbol.asyncDispose]()
  await cluster?.[Symbol.asyncDispose]()
})

const newYear = `select to_char(new_year(), 'YYYY-MM-DD HH24')`
const isStampedNow = 'insert into stamped default values returning at = now()'

test('a new client gets no function as it was compiled or planned for an earlier client', { skip }, async () => {
  for (const zone of ['Asia/Tokyo', 'UTC']) {
    assert.equal(await visit(cluster.url, [`set timezone = '${zone}'`, newYear]), '2027-01-01 00')
    assert.equal(await visit(cluster.url, [isStampedNow]), true)
  }
  assert.equal(await visit(cluster.url, ['set search_path = one, public', 'select blank()']), '{"a":1}')
  assert.equal(await visit(cluster.url, ['set search_path = two, public', 'select blank()']), '{"b":"1"}')
})

test('clients that leave only settings and plans reuse one backend', { skip }, async () => {
  const work = ['set work_mem = 5000', 'begin', 'set local lock_timeout = 5000', newYear, isStampedNow, 'commit']
  const backends = `select array_agg(pid) from pg_stat_activity where usename = 'plain'`
  await createRole('plain')
  await visit(cluster.url, work, 'plain')
  const first = await value(admin, backends)
  await visit(cluster.url, work, 'plain')
  assert.notEqual(first, null)
  assert.deepEqual(await value(admin, backends), first)
})

test('clients that share a backend do not share the plans of functions', { skip }, async () => {
  const clients = [await open(narrow.url), await open(narrow.url)]
  await clients[0]!.query(`set timezone = 'Asia/Tokyo'`)
  for (const client of [...clients, ...clients]) assert.equal(await value(client, newYear), '2027-01-01 00')
  for (const client of clients) assert.equal(await value(client, isStampedNow), true)
})

test('clients with different search paths do not share the types of a function’s variables', { skip }, async () => {
  const clients = { '{"a":1}': await open(narrow.url), '{"b":"1"}': await open(narrow.url) }
  await clients['{"a":1}'].query('set search_path = one, public')
  await clients['{"b":"1"}'].query('set search_path = two, public')
  for (const [row, client] of [...Object.entries(clients), ...Object.entries(clients)])
    assert.equal(await value(client, 'select blank()'), row)
})

/** The ways to define a custom setting without leaving a value, by the setting's name. */
const definitions: Readonly<Record<string, (client: Client) => Promise<unknown>>> = {
  'by.local': (client) => client.query('begin; set local by.local = a; commit'),
  'by.rollback': (client) => client.query('begin; set by.rollback = a; rollback'),
  'by.discard': (client) => client.query('set by.discard = a').then(() => client.query('discard all')),
  'by.literal': (client) => client.query(`select set_config('by.literal', 'a', true)`),
  'by.parameter': (client) => client.query('select set_config($1, $2, true)', ['by.parameter', 'a']),
  'by.body': (client) => client.query('select enter()'),
  'by.clause': (client) => client.query('select with_clause()'),
  'by.json': (client) =>
    client.query('select set_config(key, value, true) from json_each_text($1)', [{ 'by.json': 'a' }]),
}
const setting = 'select current_setting($1, true)'

test('a custom setting is defined only for the session that has set it', { skip }, async () => {
  for (const [name, define] of Object.entries(definitions)) {
    const [own, other] = [await open(narrow.url), await open(narrow.url)]
    await define(own)
    assert.equal(await value(other, setting, [name]), null, name)
    assert.equal(await value(own, setting, [name]), '', name)
    const earlier = await open(cluster.url)
    await define(earlier)
    await earlier.end()
    assert.equal(await value(await open(cluster.url), setting, [name]), null, name)
  }
})

test('a custom setting with a computed name is not defined for another session', { skip }, async () => {
  const [own, other] = [await open(narrow.url), await open(narrow.url)]
  await own.query(`select set_config(reverse('detupmoc.yb'), 'a', true)`)
  assert.equal(await value(own, setting, ['by.computed']), '')
  assert.equal(await value(other, setting, ['by.computed']), null)
})

test('code that defines only known settings keeps no other client from its backend', { skip }, async () => {
  await createRole('busy', 'superuser')
  await admin.query(`alter role busy set by.role = 'a'`)
  const options = { search: 'options=-c%20by.option=a' }
  const clients = [await open(narrow.url, 'busy', options), await open(narrow.url, 'busy', options)]
  const work = async (client: Client): Promise<unknown> => {
    await client.query(`begin; set local allwrite.routing = 'database'; set local allwrite.consistency = 'cluster';
      create table own (id serial primary key, n int); create index on own ((n + 1)); insert into own values (default);
      alter table own add at timestamptz default clock_timestamp(); select setval('own_id_seq', 9), txid_current(), enter(), lo_create(0),
        inet_client_addr(), pg_advisory_xact_lock(1), pg_notify('a', 'b'); truncate own restart identity; drop table own; commit`)
    await client.query(`do 'begin insert into stamped default values; commit; end'`)
    for (const name of ['by.parameter', 'by.json']) await definitions[name]!(client)
    return value(client, backend)
  }
  const backends = []
  for (const client of [...clients, ...clients]) backends.push(await work(client))
  assert.equal(new Set(backends.slice(1)).size, 1)
})

test('idle_session_timeout ends a session that has no backend', { skip }, async () => {
  await createRole('sleepy')
  await admin.query(`alter role sleepy set idle_session_timeout = '1s'`)
  const [byRole, bySet, awake] = [
    await open(cluster.url, 'sleepy'),
    await open(cluster.url),
    await open(cluster.url, 'sleepy'),
  ]
  const errors = [byRole, bySet].map(async (client) => (await once(client, 'error'))[0].code)
  await awake.query('set idle_session_timeout = 0')
  await bySet.query(`set idle_session_timeout = '2s'`)
  assert.deepEqual(await Promise.all(errors), ['57P05', '57P05'])
  assert.equal(await value(awake, 'select 1'), 1)
})

test('clients that have defined the same settings share a backend, and a new one gets its turn', { skip }, async () => {
  const clients = [await open(narrow.url), await open(narrow.url), await open(narrow.url)]
  const work = (client: Client) => definitions['by.local']!(client).then(() => value(client, backend))
  for (const client of clients) await work(client)
  assert.equal(new Set(await Promise.all(clients.map(work))).size, 1)
  const state = { isServed: false }
  const busy = clients.map(async (client) => {
    while (!state.isServed) await work(client)
  })
  assert.equal(await value(await open(narrow.url), setting, ['by.local']).finally(() => (state.isServed = true)), null)
  await Promise.all(busy)
})

test('a client can set temp_buffers while another one uses temporary tables', { skip }, async () => {
  const [one, two] = [await open(narrow.url), await open(narrow.url)]
  await one.query('create temp table scratch on commit drop as select 1')
  assert.equal(await value(two, `select set_config('temp_buffers', '32MB', false)`), '32MB')
})

test('a lock-out applies to the next login through every proxy', { skip }, async () => {
  await createRole('guest')
  await admin.query('create database shop')
  const lockOuts = [
    ['revoke connect on database shop from public', 'grant connect on database shop to public', '42501'],
    ['alter role guest connection limit 0', 'alter role guest connection limit -1', '53300'],
    ['alter database shop connection limit 0', 'alter database shop connection limit -1', '53300'],
    ['alter role guest nologin', 'alter role guest login', '28000'],
    [`alter role guest valid until '2001-01-01'`, `alter role guest valid until 'infinity'`, '28P01'],
    ['alter role guest rename to former', 'alter role former rename to guest', '28P01'],
    ['alter database shop allow_connections false', 'alter database shop allow_connections true', '55000'],
    ['drop database shop', 'select', '3D000'],
  ] as const
  const login = (base: string) => open(base, 'guest', { pathname: 'shop' })
  for (const [lock, unlock, code] of lockOuts) {
    for (const base of [cluster.url, narrow.url])
      await login(base).then((one) => one.query('select').then(() => one.end()))
    await admin.query(lock)
    for (const base of [cluster.url, narrow.url]) assert.equal(await outcomeOf(login(base)), code, lock)
    await admin.query(unlock)
  }
})

test('terminating the listed sessions of a role also ends its clients that have no backend', { skip }, async () => {
  await createRole('frozen')
  const clients = [await open(cluster.url, 'frozen'), await open(cluster.url, 'frozen')]
  const codes: unknown[] = []
  for (const client of clients) client.on('error', (error) => 'code' in error && codes.push(error.code))
  await clients[0]!.query('select')
  await move()
  const listed = `from allwrite.activity where usename = 'frozen'`
  // Without a pause, the termination often hits a backend that is still logging in.
  await until(
    'the new write node lists the role',
    async () => (await value(admin, `select bool_and(node = 'n${writeNode}') is true ${listed}`)) === true,
    { everyMs: 0 },
  )
  await admin.query(`select pg_terminate_backend(pid) ${listed}`)
  await until('both clients have ended', () => codes.length === 2)
  assert.deepEqual(codes, ['57P01', '57P01'])
})

test('right after a move, a termination reaches the idle clients of every role', { skip }, async () => {
  const roles = Array.from({ length: 6 }, (_, i) => `dozing_${i}`)
  await admin.query(roles.map((role) => `create role ${role} login password 'word'`).join('; '))
  const ended: unknown[] = []
  for (const role of roles) {
    const client = await open(cluster.url, role)
    client.on('error', (error) => 'code' in error && ended.push(error.code))
    await client.query('select')
  }
  const moving = move()
  await until('it has moved', async () => (await value(admin, 'select node::int from allwrite.node')) === writeNode, {
    everyMs: 0,
  })
  await admin.query(`select pg_terminate_backend(pid) from pg_stat_activity where usename ^@ 'dozing_'`)
  await moving
  await until('all clients have ended', () => ended.length === roles.length)
})

test(
  'after a move, the new write node lists the idle clients of many roles without a long pause',
  { skip },
  async () => {
    const roles = Array.from({ length: 16 }, (_, i) => `resting_${i}`)
    await admin.query(roles.map((role) => `create role ${role} login password 'word'`).join('; '))
    for (const role of roles) await (await open(cluster.url, role)).query('select')
    await move()
    const listed = `select count(distinct usename)::int from allwrite.activity where usename ^@ 'resting_' and node = 'n${writeNode}'`
    await until('all roles are listed', async () => (await value(admin, listed)) === roles.length, {
      msMax: 20_000,
      everyMs: 250,
      isOnlySlow: () => true,
    })
  },
)

test(
  'DROP DATABASE WITH (FORCE) ends idle clients, which would otherwise continue in its successor',
  { skip },
  async () => {
    await admin.query('create database tenant')
    const clients = [
      await open(cluster.url, 'app', { pathname: '/tenant' }),
      await open(narrow.url, 'app', { pathname: '/tenant' }),
    ]
    clients.push(await open(narrow.url, 'app', { pathname: '/tenant' }))
    const codes: unknown[] = []
    for (const client of clients) {
      client.on('error', (error) => 'code' in error && codes.push(error.code))
      await client.query('select')
    }
    await admin.query('drop database tenant with (force)')
    await until('all clients have ended', () => codes.length === clients.length)
    assert.deepEqual(codes, ['57P01', '57P01', '57P01'])
  },
)

test('a proxy can check logins after CONNECT has been revoked from PUBLIC', { skip }, async (context) => {
  context.after(() => admin.query('grant connect on database postgres to public'))
  const earlier = await open(cluster.url)
  await earlier.query('select')
  await admin.query('revoke connect on database postgres from public')
  assert.equal(await outcomeOf(open(cluster.url)), '42501')
  assert.equal(await value(earlier, 'select 1'), 1)
  await using later = await startProxy(cluster, 'cluster', ['--threads', '1'])
  assert.equal(await outcomeOf(open(later.url)), '42501')
})

test('a CONNECTION LIMIT counts the clients of all proxies, including idle ones', { skip }, async () => {
  await createRole('few')
  const earlier = await open(narrow.url, 'few')
  await earlier.query('select')
  await admin.query('alter role few connection limit 2')
  const idle = await open(cluster.url, 'few')
  for (const base of [cluster.url, narrow.url]) assert.equal(await outcomeOf(open(base, 'few')), '53300')
  await idle.end()
  const later = await open(cluster.url, 'few')
  await admin.query('alter role few connection limit 0')
  for (const client of [earlier, later]) assert.equal(await value(client, 'select current_user'), 'few')
})

test('a CONNECTION LIMIT counts another proxy’s client that has no backend', { skip }, async () => {
  await createRole('single', 'connection limit 1')
  const first = await open(narrow.url, 'single')
  await first.query('select')
  // This client takes that proxy's only backend.
  await (await open(narrow.url)).query('begin')
  const backends = `select count(*) = 0 from pg_stat_activity where usename = 'single'`
  await until('the first client has no backend', async () => (await value(admin, backends)) === true)
  assert.equal(await outcomeOf(open(cluster.url, 'single')), '53300')
  await first.end()
  assert.equal(await visit(cluster.url, ['select current_user'], 'single'), 'single')
})

test('a session keeps the defaults of its login on a new backend, and RESET returns to them', { skip }, async () => {
  await createRole('versioned')
  const alter = (...changes: string[]) => admin.query(changes.map((one) => `alter role versioned ${one}`).join(';'))
  await alter('set search_path = one, "a b"', 'set lock_timeout = 7000', `set app.name = 'größe \\ 1'`)
  const shown = `select concat_ws('|', current_setting('search_path'), current_setting('lock_timeout'), current_setting('work_mem'),
    current_setting('app.name', true), current_setting('default_transaction_read_only'), current_setting('DateStyle'))`
  const options = { search: 'options=-c%20DateStyle=German' }
  const old = [await open(cluster.url, 'versioned', options), await open(narrow.url, 'versioned', options)]
  const expected = await value(old[0]!, shown)
  await alter('reset all', 'set search_path = two', 'set work_mem = 7777', 'set DateStyle = SQL')
  await alter('set default_transaction_read_only = on', `set log_statement = 'ddl'`)
  assert.match(String(await visit(narrow.url, [shown], 'versioned')), /^two\|0\|7777kB\|on\|SQL/)
  await move()
  for (const client of old) {
    assert.equal(await value(client, shown), expected)
    await client.query('set search_path = two; set work_mem = 9999; reset all')
    assert.equal(await value(client, shown), expected)
  }
})

test('a session ends if no new backend can have the defaults of its login', { skip }, async () => {
  await createRole('extended')
  const old = await open(narrow.url, 'extended')
  await admin.query('alter role extended set app.added = 1')
  assert.equal(await visit(narrow.url, ['show app.added'], 'extended'), '1')
  assert.equal(await outcomeOf(value(old, setting, ['app.added'])), '57P01')
})

test('inet_client_addr() and its siblings describe the client’s own connection', { skip }, async () => {
  const connection = `concat_ws(' ', host(inet_client_addr()), inet_client_port(), host(inet_server_addr()), inet_server_port())`
  await admin.query(`create table audit (seen text default ${connection}, n int)`)
  const check = async (client: Client): Promise<void> => {
    const socket = client.connection.stream as Socket
    const expected = [socket.localAddress, socket.localPort, socket.remoteAddress, socket.remotePort].join(' ')
    assert.equal(await value(client, `select ${connection}`), expected)
    for (let round = 0; round < 8; round++) {
      const { rows } = await client.query('insert into audit (n) values (1), (2) returning seen')
      assert.deepEqual(rows, [{ seen: expected }, { seen: expected }])
    }
  }
  const bases = [cluster.url, cluster.url, narrow.url, narrow.url]
  const clients = await Promise.all(bases.map((base) => open(base)))
  await untilSucceeds('n2 has the table', () => visit(cluster.urlOf(2), ['select count(*) + 1 from audit']))
  await Promise.all([...clients, await open(cluster.urlOf(2))].map(check))
  await move()
  await Promise.all(clients.map(check))
})
