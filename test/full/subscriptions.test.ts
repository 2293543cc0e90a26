/** Inbound logical replication: user subscriptions, which the agents run (ADR 41). */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { chmodSync, chownSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import pg from 'pg'
import { needsCluster } from '#testing/cluster.ts'
import { assertAllEqual, checksums, waitForQuiescence } from '#testing/equality.ts'
import { fieldsOf, outcomeOf } from '#testing/errors.ts'
import { startPlainServer, type PlainServer } from '#testing/plain-server.ts'
import { freePorts } from '#testing/ports.ts'
import { signal } from '#testing/processes.ts'
import { runFor, until as untilPlain, type Condition } from '#testing/wait.ts'
import { useCluster } from '../system/rules-cluster.ts'

const skip = needsCluster
const nodes = 3
const bench = useCluster({ nodes })

let publisher: PlainServer
let there: pg.Client
before(async () => {
  if (skip !== false) return
  publisher = await startPlainServer({ wal_level: 'logical' })
  there = new pg.Client(publisher.url)
  await there.connect()
  for (const statement of [
    ...tables,
    'create publication pub for tables in schema public',
    `insert into item select i, 'copied ' || i from generate_series(1, 500) i`,
    `insert into doc values (1, repeat('wide ', 2000), 0)`,
    `insert into loose values ('a', 1), ('a', 1), ('b', null)`,
    'create role subscriber login replication',
  ])
    await there.query(statement)
})
after(async () => {
  await there?.end()
  await publisher?.[Symbol.asyncDispose]()
})

const tables = [
  'create table item (id int primary key, v text)',
  'create table doc (id int primary key, body text, n int)',
  'alter table doc alter body set storage external',
  'create table loose (a text, b int)',
  'alter table loose replica identity full',
  'create table numbered (id bigint generated always as identity primary key, v text)',
  `create type letter as enum ('a', 'b')`,
  'create domain code as text',
  'create table ticket (code code, letter letter default $$a$$, primary key (code, letter), v text, number int generated always as identity)',
  'create table audited (id int primary key, v text)',
  'alter table audited replica identity full',
]

const conninfo = (more = ''): string =>
  `host=127.0.0.1 port=${new URL(publisher.url).port} user=postgres dbname=postgres ${more}`

const value = async (client: pg.Client, query: string): Promise<string> => {
  const { rows } = await client.query<{ value: string }>(`select (${query})::text as value`)
  return String(rows[0]?.value)
}

/** Like `until`, but adds the state of the subscriptions and slots to a timeout error. */
const until = async <Result>(what: string, look: Condition<Result>) => {
  try {
    return await untilPlain<Result>(what, look, { msMax: 60_000 })
  } catch (error) {
    const states = await (await here()).query('select * from allwrite.subscriptions')
    const slots = await there.query(
      'select slot_name, active_pid, confirmed_flush_lsn, pg_current_wal_lsn() from pg_replication_slots',
    )
    throw new Error(`${(error as Error).message}: ${JSON.stringify([states.rows, slots.rows])}`, { cause: error })
  }
}

const here = async (): Promise<pg.Client> => bench.on(1)

/** Returns the subscription's row in `allwrite.subscriptions`. */
const state = async (name: string): Promise<Readonly<Record<string, unknown>>> => {
  const client = await here()
  const { rows } = await client.query<Record<string, unknown>>('select * from allwrite.subscriptions where name = $1', [
    name,
  ])
  return rows[0] ?? {}
}

/** Waits until every node has the publisher's current rows. */
const arrived = async (): Promise<void> => {
  const wanted = await checksums(there)
  await until('the publisher’s rows at a node', async () => {
    const found = await checksums(await here())
    for (const [table, sum] of Object.entries(wanted))
      if (found[table] !== sum)
        throw new Error(`${table}: ${found[table]} instead of ${sum}; ${JSON.stringify(await state('sub'))}`)
    return true
  })
  await assertAllEqual(bench.cluster())
}

test(
  'tables are copied and then streamed, including TRUNCATE, unchanged TOASTed values and identity columns',
  { skip },
  async () => {
    await bench.setUp(...tables)
    const client = await here()
    const notices: string[] = []
    client.on('notice', ({ message }) => notices.push(message ?? ''))
    await client.query(`create subscription sub connection '${conninfo()}' publication pub`)
    assert.deepEqual(notices, ['created replication slot "sub" on publisher'])
    await arrived()
    for (const statement of [
      `insert into item select i, 'streamed' from generate_series(501, 700) i`,
      `update item set v = 'changed' where id between 5 and 60`,
      'update item set id = id + 10000 where id between 61 and 70',
      'delete from item where id between 71 and 80',
      'update doc set n = n + 1',
      `update loose set b = 2 where ctid = (select min(ctid) from loose)`,
      `delete from loose where a = 'b'`,
      `insert into numbered (v) values ('x'), ('y')`,
      `update numbered set id = default where v = 'x'`,
      `insert into ticket values ('a'), ('b'); update ticket set v = 'changed'; update ticket set number = default where code = 'a'; update ticket set v = 'again'`,
      `insert into audited values (1, 'a'), (2, 'b'); update audited set id = 3 where id = 1; delete from audited where id = 2`,
      `begin; insert into doc values (2, 'x', 1); savepoint s; insert into doc values (3, 'x', 1); rollback to s; truncate loose; insert into loose values ('c', 3); commit`,
    ])
      await there.query(statement)
    await arrived()
    const sub = await state('sub')
    assert.deepEqual(
      [sub['enabled'], sub['last_error'], sub['tables_ready'], sub['tables_to_copy']],
      [true, null, '6', '0'],
    )
    assert.equal(
      await bench.everywhere('select count(*) from pg_subscription where subenabled and subname <> $$allwrite$$'),
      '0',
    )
    assert.equal(await value(there, 'select string_agg(slot_name::text, $$ $$) from pg_replication_slots'), 'sub')
  },
)

test('a change whose row is missing is skipped, and the changes around it are applied once', { skip }, async () => {
  await (await here()).query('delete from item where id = 1')
  await there.query(
    `insert into loose values ('before', 1); update item set v = 'gone' where id = 1; insert into loose values ('after', 1); delete from item where id = 1`,
  )
  await arrived()
})

test('a whole old row is looked up by the local primary key', { skip }, async () => {
  await (await here()).query(`update audited set v = 'mine'`)
  await there.query(`update audited set v = 'theirs'`)
  await arrived()
})

test(
  'after kill -9 of the node that runs a subscription under load, no row is missing or duplicated',
  { skip },
  async () => {
    const writer = new pg.Client(publisher.url)
    await writer.connect()
    let writing = true
    let written = 0
    const load = (async () => {
      for (let i = 0; writing; i++) {
        await writer.query(
          `begin; insert into item values (${20_000 + i}, 'load'); insert into loose values ('load', ${i}); commit`,
        )
        written += 1
        await runFor(3)
      }
    })()
    const running = String((await state('sub'))['node'])
    await until(
      'some of it has come',
      async () => (await value(await here(), `select count(*) > 20 from loose where a = 'load'`)) === 'true',
    )
    const node = (await bench.cluster().status()).find(({ id }) => id === running)
    assert(node?.agentPid, `${running} runs it`)
    const before = written
    signal(node.agentPid, 'SIGKILL')
    await until('another node goes on', async () => {
      const other = await bench.cluster().connect(running === 'n2' ? 3 : 2)
      try {
        return (await value(other, `select count(*) > ${before + 20} from loose where a = 'load'`)) === 'true'
      } finally {
        await other.end()
      }
    })
    writing = false
    await load
    await writer.end()
    await bench.serving()
    await arrived()
  },
)

test(
  'a conflict with a local row stops the subscription and is reported, and SKIP and disable_on_error handle it',
  { skip },
  async () => {
    const client = await here()
    await client.query(`insert into item values (90001, 'mine')`)
    await there.query(`insert into item values (90001, 'theirs')`)
    const failure = await until('the error is shown', async () => {
      const { last_error: error } = await state('sub')
      return typeof error === 'string' ? error : undefined
    })
    assert.match(
      failure,
      /duplicate key value violates unique constraint "item_pkey" \(the publisher’s transaction finished at [0-9A-F/]+\)/,
    )
    const at = /finished at ([0-9A-F/]+)/.exec(failure)?.[1]
    await client.query(`alter subscription sub skip (lsn = '${at}')`)
    await until('it goes on', async () => (await state('sub'))['last_error'] === null)
    await there.query(`update item set v = 'theirs again' where id = 90001`)
    await arrived()
    await client.query('alter subscription sub set (disable_on_error = true)')
    await client.query(`insert into item values (90002, 'mine')`)
    await there.query(`insert into item values (90002, 'theirs')`)
    await until('it is disabled', async () => (await state('sub'))['enabled'] === false)
    await client.query('delete from item where id = 90002')
    await client.query('alter subscription sub enable')
    await arrived()
    await client.query('alter subscription sub set (disable_on_error = false)')
  },
)

test('a refresh adds and removes tables, and the publication filters columns and rows', { skip }, async () => {
  await there.query('create table part (id int primary key, a text, b text)')
  await there.query(`insert into part values (1, 'a', 'b'), (2, 'a', 'b')`)
  await there.query('create publication part_pub for table part (id, a) where (id > 1)')
  const client = await here()
  assert.equal(await outcomeOf(client.query('alter subscription sub set publication part_pub')), '42P01')
  await bench.setUp(`create table part (id int primary key, a text, b text default 'here')`)
  await client.query('alter subscription sub set publication part_pub')
  await there.query(`insert into part values (0, 'a', 'b'), (3, 'a', 'b')`)
  await until('the row has come', async () => (await value(client, 'select count(*) = 2 from part')) === 'true')
  assert.equal(await bench.everywhere(`select string_agg(id || a || b, ' ' order by id) from part`), '2ahere 3ahere')
  assert.equal(await bench.everywhere('select count(*) from allwrite.subscription_tables'), '1')
  await client.query('drop table part')
  await there.query('drop table part')
})

test(
  'a partitioned table can subscribe to an unpartitioned one, and code of other roles is not run as a superuser',
  { skip },
  async () => {
    const client = await here()
    for (const statement of [
      'create table split (id int primary key, v text)',
      `insert into split select i, 'x' from generate_series(1, 20) i`,
      'create table coded (id int primary key)',
      'insert into coded values (1)',
      'create publication more for table split, coded',
    ])
      await there.query(statement)
    await bench.setUp(
      'create table split (id int primary key, v text) partition by hash (id)',
      'create table split_0 partition of split for values with (modulus 2, remainder 0)',
      'create table split_1 partition of split for values with (modulus 2, remainder 1)',
      `create role coder login password 'word'`,
      'create schema coder authorization coder',
      'create function coder.odd(int) returns boolean language plpgsql immutable as $$ begin return true; end $$',
      'alter function coder.odd(int) owner to coder',
      'create table coded (id int primary key check (coder.odd(id)))',
      'alter table coded owner to coder',
    )
    await client.query('alter subscription sub add publication more')
    const failure = await until('the error is shown', async () => {
      const { last_error: error } = await state('sub')
      return typeof error === 'string' ? error : undefined
    })
    assert.match(failure, /"public.coded" is not supported: "odd" could run code of role "coder"/)
    // The subscription's owner, a superuser, explicitly accepts the risk.
    await client.query('alter subscription sub set (run_as_owner = true)')
    await until('it goes on', async () => (await value(client, 'select count(*) = 20 from split')) === 'true')
    await there.query('insert into coded values (2)')
    await there.query(`update split set v = 'changed' where id < 5`)
    await there.query('delete from split where id > 18')
    const changed = `select count(*) || ' ' || count(*) filter (where v = 'changed') from split`
    await until('the changes have come', async () => (await value(client, `select (${changed}) = '18 4'`)) === 'true')
    await waitForQuiescence(bench.cluster())
    assert.equal(await bench.everywhere(changed), '18 4')
    assert.equal(await bench.everywhere('select count(*) from coded'), '2')
    await there.query('truncate split')
    await until('it is truncated', async () => (await value(client, 'select count(*) = 0 from split')) === 'true')
    await assertAllEqual(bench.cluster())
  },
)

const connectAs = async (number: number): Promise<pg.Client> => {
  const url = new URL(bench.cluster().urlOf(number))
  url.username = 'plain'
  url.password = 'word'
  const client = new pg.Client(url.href)
  client.on('error', () => undefined)
  await client.connect()
  return client
}

test(
  'privileges are checked before connecting to the publisher, and unsupported subscriptions are rejected',
  { skip },
  async () => {
    const client = await here()
    // pg_dump creates subscriptions in this form. They are stored whatever their connection string says.
    await client.query(`create subscription unconnected connection 'dbname=x' publication pub with (connect = false)`)
    const refusals: readonly [string, string][] = [
      [`create subscription sub connection '${conninfo()}' publication pub`, '42710'],
      [`create subscription bad connection 'nonsense' publication pub`, '42601'],
      [
        `create subscription bad connection 'host=127.0.0.1 port=${await freePorts(1)} user=u' publication pub`,
        '08006',
      ],
      [`create subscription bad connection 'user=u' publication pub`, '0A000'],
      ['alter subscription unconnected enable', '0A000'],
      [`create subscription bad connection '${conninfo()}' publication pub with (two_phase = true)`, '0A000'],
      [`create subscription bad connection '${conninfo()}' publication pub with (slot_name = 'sub')`, '42710'],
      ['do $$ begin alter subscription sub enable; end $$', '0A000'],
      ['begin; alter subscription sub disable', '25001'],
      ['alter subscription allwrite disable', '0A000'],
    ]
    for (const [statement, sqlState] of refusals) {
      assert.equal(await outcomeOf(client.query(statement)), sqlState, statement)
      await client.query('rollback')
    }
    await client.query('alter subscription unconnected set (slot_name = none)')
    await client.query('drop subscription unconnected')
    const own = new URL(bench.cluster().urlOf(2))
    const login = `host=127.0.0.1 port=${own.port} user=${own.username} password=${own.password} dbname=postgres`
    const itself = await client.query(`create subscription bad connection '${login}' publication pub`).catch(fieldsOf)
    assert.match((itself as { message: string }).message, /to the cluster itself/)
    await client.query(`create role plain login password 'word'`)
    const plain = await connectAs(1)
    assert.equal(
      await outcomeOf(plain.query(`create subscription bad connection '${conninfo()}' publication pub`)),
      '42501',
    )
    assert.equal(await outcomeOf(plain.query('drop subscription sub')), '42501')
    assert.equal(await outcomeOf(plain.query('alter subscription sub disable')), '42501')
    assert.equal(await outcomeOf(plain.query('select subconninfo from pg_subscription')), '42501')
    assert.equal(await value(plain, `select count(*) from allwrite.subscriptions where last_error is not null`), '0')
    await plain.end()
    // A non-superuser must authenticate with a password, but the publisher uses `trust`.
    await client.query('grant pg_create_subscription to plain; grant create on database postgres to plain')
    const member = await connectAs(2)
    assert.equal(
      await outcomeOf(member.query(`create subscription bad connection '${conninfo('password=x')}' publication pub`)),
      '2F003',
    )
    await member.end()
  },
)

/** Enables TLS on the publisher with a certificate for `publisher.example`, and returns the certificate's path. */
const speakTls = async (): Promise<string> => {
  const [key, certificate] = ['server.key', 'server.crt'].map((name) => join(publisher.dir, name)) as [string, string]
  const request =
    'req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN=publisher.example'
  execFileSync('openssl', [...request.split(' '), '-keyout', key, '-out', certificate], { stdio: 'pipe' })
  const { uid, gid } = statSync(join(publisher.dir, 'data'))
  chownSync(key, uid, gid)
  chmodSync(key, 0o600)
  await there.query(`alter system set ssl_key_file = '${key}'`)
  await there.query(`alter system set ssl_cert_file = '${certificate}'`)
  await there.query('alter system set ssl = on')
  await there.query('select pg_reload_conf()')
  return certificate
}

test('a subscription uses TLS if requested, and verifies the certificate as libpq does', { skip }, async () => {
  const client = await here()
  let wanted = 100
  const reconnect = (more: string) => client.query(`alter subscription sub connection '${conninfo(more)}'`)
  const failure = async (): Promise<string> =>
    until('it fails', async () => {
      const { last_error: error } = await state('sub')
      return typeof error === 'string' && error
    })
  const goesOn = async (tls: boolean): Promise<void> => {
    await until('it goes on', async () => {
      const { rows } = await there.query<{ ssl: boolean }>(
        `select ssl from pg_stat_ssl join pg_replication_slots on pid = active_pid where slot_name = 'sub'`,
      )
      return rows[0]?.ssl === tls && (await state('sub'))['last_error'] === null
    })
    wanted += 1
    await there.query(`insert into coded values (${wanted})`)
    await until('its row has come', async () => (await value(client, 'select max(id) from coded')) === String(wanted))
  }
  await goesOn(false)
  await reconnect('sslmode=require')
  assert.match(await failure(), /does not support SSL/)
  const certificate = await speakTls()
  await goesOn(true)
  await reconnect(`sslmode=verify-ca sslrootcert=${certificate}`)
  await goesOn(true)
  await reconnect(`sslmode=verify-full sslrootcert=${certificate}`)
  assert.match(await failure(), /127\.0\.0\.1/)
  // As in libpq, the later of two values wins. It connects to `hostaddr` and verifies the certificate against `host`.
  await reconnect(`sslmode=verify-full sslrootcert=${certificate} host=publisher.example hostaddr=127.0.0.1`)
  await goesOn(true)
  const rules = join(publisher.dir, 'data', 'pg_hba.conf')
  writeFileSync(rules, `hostssl all all all reject\n${readFileSync(rules, 'utf8')}`)
  await there.query('select pg_reload_conf()')
  await reconnect('sslmode=prefer')
  await goesOn(false)
})

test('DROP SUBSCRIPTION on any node drops the slot on the publisher', { skip }, async () => {
  await (await bench.on(2)).query('alter subscription sub rename to sub_renamed')
  await (await bench.on(3)).query('drop subscription sub_renamed')
  assert.equal(await value(there, 'select count(*) from pg_replication_slots'), '0')
  await waitForQuiescence(bench.cluster())
  for (const table of ['subscription', 'subscription_progress', 'subscription_table'])
    assert.equal(await bench.everywhere(`select count(*) from allwrite.${table}`).catch(() => 'hidden'), '0')
  assert.equal(await bench.everywhere('select count(*) from pg_subscription where subname <> $$allwrite$$'), '0')
  await (await here()).query('drop subscription if exists sub')
})
