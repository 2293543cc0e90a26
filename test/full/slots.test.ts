/** Cluster slots: replication slots that clients use through an endpoint (ADR 120). The tests share a cluster and run in order. */
import assert from 'node:assert/strict'
import { rmSync } from 'node:fs'
import { after, beforeEach, test } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import type pg from 'pg'
import { consumeChanges, insertedIds } from '#testing/change-consumer.ts'
import { sendCancel, withClient } from '#testing/client.ts'
import { connectTo } from '#testing/cluster-client.ts'
import { needsCluster } from '#testing/cluster.ts'
import { assertAllEqual, checksums, waitForQuiescence } from '#testing/equality.ts'
import { errorOf, outcomeOf } from '#testing/errors.ts'
import { startPlainServer } from '#testing/plain-server.ts'
import { changeSilently, connectBypassingAgent } from '#testing/private-server.ts'
import { signal } from '#testing/processes.ts'
import { changesOf, connectReplication } from '#testing/replication-client.ts'
import { until, untilSucceeds } from '#testing/wait.ts'
import { useCluster } from '../system/rules-cluster.ts'

const skip = needsCluster
// Each rebuild ends two WAL segments of its donor, and one node may be the donor twice.
const bench = useCluster({ nodes: 3, args: ['--slot-wal', '96MB'] })

let app: pg.Client
beforeEach(async () => {
  if (skip === false) app ??= await connectTo(bench.cluster().url)
})
after(() => app?.end())

const column = async (sql: string, values: unknown[] = [], client = app): Promise<string[]> =>
  (await client.query({ text: sql, values, rowMode: 'array' })).rows.map(([first]) => String(first))
const one = async (sql: string, client = app): Promise<string> => (await column(sql, [], client))[0] ?? ''
const moveTo = (node: number) => bench.cluster().command(['write-node', `n${node}`])
const peek = (slot: string) =>
  column(`select concat_ws(' ', lsn, xid, data) from pg_logical_slot_peek_changes('${slot}', null, null)`)
const getIds = async (slot: string, table: string, rest = 'null, null'): Promise<number[]> =>
  insertedIds([{ changes: await column(`select data from pg_logical_slot_get_changes('${slot}', ${rest})`) }], table)
const range = (from: number, to: number): number[] => Array.from({ length: to - from + 1 }, (_, at) => from + at)

const isConfirming = `select count(*) from pg_locks where not granted and locktype = 'transactionid'`

const disposable = (client: pg.Client) => Object.assign(client, { [Symbol.asyncDispose]: () => client.end() })
const open = (url: string) => connectTo(url).then(disposable)

/** Creates a table and a slot of the same name, and drops the slot on disposal. */
async function openSlot(name: string, plugin = 'test_decoding'): Promise<AsyncDisposable> {
  await bench.setUp(`create table ${name} (id int primary key, v text)`)
  await app.query('select pg_create_logical_replication_slot($1, $2)', [name, plugin])
  const drop = async () => (await outcomeOf(app.query('select pg_drop_replication_slot($1)', [name]))) === 'ok'
  return { [Symbol.asyncDispose]: async () => void (await until('the slot is dropped', drop)) }
}

async function rebuild(node: number): Promise<void> {
  await bench.cluster().command(['kill', `n${node}`])
  rmSync(`${bench.cluster().dir}/n${node}`, { recursive: true, force: true })
  await bench.cluster().command(['start', `n${node}`])
  await bench.serving()
}

test('every node shows the same transactions, LSNs and transaction IDs', { skip }, async () => {
  await using _ = await openSlot('same')
  const written = new Map<number, string>()
  const write = async (writer: number): Promise<void> => {
    await using client = await open(writer < 6 ? bench.cluster().url : bench.cluster().urlOf(writer - 5))
    for (const id of range(writer * 100, writer * 100 + 24)) {
      if (writer % 2 === 0) await client.query('insert into same values ($1)', [id])
      else written.set(id, await one(`insert into same values (${id}) returning pg_current_xact_id()::xid`, client))
    }
  }
  await Promise.all(range(0, 8).map(write))
  await app.query(`begin; alter table same add column w int; insert into same values (1000); commit`)
  await app.query(`insert into same select i, repeat('x', 200) from generate_series(2000, 9999) i`)
  // The other nodes apply this transaction through SQL, and combine its changes.
  await app.query(`create table same_keyless (id int); insert into same_keyless values (1), (2), (3)`)
  await app.query(`begin; alter table same drop column w;
    update same set v = 'b' where id = 2; update same set v = 'a' where id = 1;
    delete from same_keyless where id = 3; delete from same_keyless where id = 1; commit`)

  const streams = []
  for (const node of [1, 2, 3]) streams.push(await moveTo(node).then(() => peek('same')))
  assert.deepEqual(streams[1], streams[0])
  assert.deepEqual(streams[2], streams[0])

  await using consumer = consumeChanges([bench.cluster().url], 'same')
  await until('all transactions arrive', () => consumer.transactions.length >= 9 * 25 + 4)
  const sizes = consumer.transactions.map(({ changes }) => changes.length)
  assert.deepEqual(sizes, [...Array.from({ length: 9 * 25 + 1 }, () => 1), 8000, 3, 4])
  for (const [id, xid] of written)
    assert.equal(consumer.transactions.find((each) => insertedIds([each], 'same')[0] === id)?.xid, Number(xid))
  assert.deepEqual(
    await column(
      `select bool_and(lsn > earlier) from (select lsn, lag(lsn) over () as earlier
    from unnest($1::pg_lsn[]) lsn) l`,
      [streams[0]?.filter((row) => !row.includes('BEGIN')).map((row) => row.split(' ')[0])],
    ),
    ['true'],
  )
})

test(
  'if two nodes list the changes of a transaction differently, they share no LSN of a change',
  { skip },
  async () => {
    await bench.setUp(
      'create table parted (id int, odd bool, padding char(100)) partition by list (odd)',
      'create table parted_odd partition of parted for values in (true)',
      'create table parted_even partition of parted for values in (false)',
    )
    await using _ = await openSlot('loaded')
    await moveTo(1)
    const load = `insert into parted select i, i % 2 = 1, 'x'::char(100) from generate_series(1, 5000) i`
    for (const sql of ['begin', 'lock table parted', load, 'commit']) await app.query(sql)
    const streams = []
    for (const node of [1, 2, 3]) streams.push(await moveTo(node).then(() => peek('loaded')))
    const [origin = [], other = []] = streams
    assert.deepEqual(streams[2], other)
    const lsnsOf = (rows: string[]) => rows.map((row) => row.split(' ')[0])
    const textsOf = (rows: string[]) => rows.map((row) => row.slice(row.indexOf(' ')))
    assert(textsOf(origin).join() !== textsOf(other).join(), 'the load is exported by partition')
    assert.deepEqual(textsOf(origin).toSorted(), textsOf(other).toSorted())
    assert.deepEqual(
      [...new Set(lsnsOf(origin)).intersection(new Set(lsnsOf(other)))],
      lsnsOf(origin).slice(-1),
      'the commit',
    )
  },
)

test('every node omits a TOAST value only if the update has kept it', { skip }, async () => {
  await bench.setUp('create table wide (id int primary key, n int, v text storage external)')
  await using _ = await openSlot('toasted')
  await app.query(`insert into wide select generate_series(1, 2), 0, repeat('a', 9000)`)
  for (const ddl of ['', 'create table wide_other ();'])
    await app.query(`begin; ${ddl} update wide set n = n + 1; update wide set v = repeat((n + 1)::text, 9000); commit`)
  for (const node of [1, 2, 3]) {
    await moveTo(node)
    const values = (await peek('toasted')).flatMap((row) => /v\[text\]:'?(.)/.exec(row)?.[1] ?? [])
    assert.equal(values.join(''), 'aauu22uu33', 'u is unchanged-toast-datum')
  }
})

test('a client that polls by SQL gets each change once, across moves and kills', { skip }, async () => {
  await using _ = await openSlot('polled')
  const got: number[] = []
  for (const node of [1, 2, 3]) {
    for (const id of range(node * 10, node * 10 + 9)) await app.query('insert into polled values ($1)', [id])
    got.push(...(await getIds('polled', 'polled', 'null, 7')))
    assert.equal(got.length, node * 3, 'the limit counts rows, and ends with a whole transaction')
    await moveTo(node)
  }
  await bench.cluster().command(['kill', 'n3'])
  got.push(...(await getIds('polled', 'polled')))
  assert.deepEqual(got, range(10, 39))
  await bench.cluster().command(['start', 'n3'])
  await bench.serving()
  assert.deepEqual(await peek('polled'), [])
})

test('a poll that fails or times out consumes nothing', { skip }, async () => {
  await using _ = await openSlot('failing')
  await using poller = await open(bench.cluster().url)
  await app.query(`insert into failing select i, repeat('x', 100) from generate_series(1, 5000) i`)
  const poll = `select data from pg_logical_slot_get_changes('failing', null, null)`
  assert.equal(
    await outcomeOf(poller.query(`set local work_mem = 64; set local temp_file_limit = 800; ${poll}`)),
    '53400',
  )
  assert.deepEqual(await getIds('failing', 'failing'), range(1, 5000))

  await app.query('insert into failing values (0)')
  await using blocker = await connectBypassingAgent(
    bench.cluster(),
    Number(await one('select node from allwrite.node')),
  ).then(disposable)
  await blocker.query('begin read write; select from allwrite.slot for update')
  const polled = column(poll, [], poller)
  await until('the confirmation waits', async () => (await one(isConfirming, blocker)) === '1')
  await sendCancel(bench.cluster().url, poller)
  await blocker.query('rollback')
  assert.deepEqual(insertedIds([{ changes: await polled }], 'failing'), [0])
  assert.deepEqual(await peek('failing'), [])
})

test('a poll whose node dies fails with 08007, and is not repeated', { skip }, async () => {
  await using _ = await openSlot('crashed')
  await moveTo(3)
  await app.query('insert into crashed values (1)')
  await using poller = await open(bench.cluster().url)
  await using blocker = await connectBypassingAgent(bench.cluster(), 3).then(disposable)
  for (const client of [poller, blocker]) client.on('error', () => undefined)
  await blocker.query('begin read write; select from allwrite.slot for update')
  const agentPid = (await bench.cluster().status())[2]?.agentPid ?? assert.fail('n3 has no agent')
  const outcome = outcomeOf(poller.query(`select from pg_logical_slot_get_changes('crashed', null, null)`))
  await until('the confirmation waits', async () => (await one(isConfirming, blocker)) === '1')
  // The confirmation waits for only two seconds, which "allwrite kill" can exceed on a busy host.
  signal(agentPid, 'SIGKILL')
  assert.equal(await outcome, '08007')
  assert.deepEqual(await getIds('crashed', 'crashed'), [1])
  await bench.serving()
})

test("a poll uses its caller's search_path", { skip }, async () => {
  await bench.setUp(
    'create role moody replication',
    `create schema authorization moody; create type moody.mood as enum ('calm'); create table moods (m moody.mood)`,
  )
  await using _ = await openSlot('pathed')
  await using poller = await open(bench.cluster().url)
  await poller.query(`insert into moods values ('calm')`)
  const change = `select data from pg_logical_slot_peek_changes('pathed', null, null) offset 1`
  assert.equal(await one(change, poller), `table public.moods: INSERT: m[moody.mood]:'calm'`)
  for (const setting of ['search_path = moody', 'search_path = default; set role moody']) {
    await poller.query(`set ${setting}`)
    assert.equal(await one(change, poller), `table public.moods: INSERT: m[mood]:'calm'`, setting)
  }
})

test('a temporary slot pins its session, and ends with it', { skip }, async () => {
  await bench.setUp('create table brief (id int primary key)')
  await moveTo(1)
  await using owner = await open(bench.cluster().url)
  owner.on('error', () => undefined)
  await owner.query(`select pg_create_logical_replication_slot('brief', 'test_decoding', true)`)
  await owner.query('discard all')
  await app.query('insert into brief values (1)')
  const count = `select count(*) from pg_logical_slot_peek_changes('brief', null, null)`
  assert.equal(await outcomeOf(app.query(count)), '55006', 'no other client gets its backend')
  assert.equal(await one(count, owner), '3')
  await assert.rejects(bench.cluster().command(['write-node', 'n2', '--timeout', '1s']), /a temporary replication slot/)
  assert.equal(await one(count, owner), '3')
  await owner.end()
  await until('the slot is gone', async () => (await outcomeOf(app.query(count))) === '42704')
})

test('a poll returns large values and binary messages', { skip }, async () => {
  await using _ = await openSlot('large')
  await app.query(`insert into large values (1, repeat('ab', 9000000)), (2, 'small')`)
  await app.query(`select pg_logical_emit_message(true, 'binary', '\\x0800ff'::bytea)`)
  const text = (id: number, value: string) =>
    `octet_length('table public.large: INSERT: id[integer]:${id} v[text]:''''' || ${value})`
  const message = `octet_length('message: transactional: 1 prefix: binary, sz: 3 content:') + 3`
  assert.deepEqual(
    await column(
      `select octet_length(data) from pg_logical_slot_get_changes('large', null, null) where octet_length(data) > 30`,
    ),
    await column(`values (${text(1, `repeat('ab', 9000000)`)}), (${text(2, `'small'`)}), (${message})`),
  )
})

test('the current LSN, an upper limit and an advance refer to the stream', { skip }, async () => {
  await using _ = await openSlot('bounded')
  const insert = (id: number) =>
    app.query('insert into bounded values ($1)', [id]).then(() => one('select pg_current_wal_lsn()'))
  const lsns = [await insert(1), await insert(2), await insert(3), await insert(4)]
  assert.deepEqual(await getIds('bounded', 'bounded', `'${lsns[0]}', null`), [1])
  assert.equal(await one(`select end_lsn from pg_replication_slot_advance('bounded', '${lsns[2]}')`), lsns[2])
  assert.equal(await outcomeOf(app.query(`select pg_replication_slot_advance('bounded', '${lsns[1]}')`)), '55000')
  await using consumer = consumeChanges([bench.cluster().url], 'bounded')
  const caughtUp = `select active and confirmed_flush_lsn = pg_current_wal_lsn() from pg_replication_slots where slot_name = 'bounded'`
  await until('the consumer has no lag', async () => (await one(caughtUp)) === 'true')
  assert.deepEqual(insertedIds(consumer.transactions, 'bounded'), [4])
  await using replication = await connectReplication(bench.cluster().url)
  assert.deepEqual(Object.values((await replication.query(caughtUp))[0] ?? {}), [true])
  const [system] = await replication.query('IDENTIFY_SYSTEM')
  assert.equal(await one(`select '${system?.['xlogpos']}'::pg_lsn >= '${lsns[3]}'`), 'true')
})

test('one client uses a slot at a time, on whichever node', { skip }, async () => {
  await using _ = await openSlot('exclusive')
  await moveTo(1)
  await using first = await connectReplication(bench.cluster().url)
  first.start('START_REPLICATION SLOT exclusive LOGICAL 0/0')
  const activePid = `select active_pid from pg_replication_slots where slot_name = 'exclusive' and active`
  await until('the slot is active', async () => (await one(activePid)) !== '')
  for (const node of [1, 2]) {
    await moveTo(node)
    assert.equal(await outcomeOf(peek('exclusive')), '55006')
    assert.equal(await outcomeOf(app.query(`select pg_drop_replication_slot('exclusive')`)), '55006')
  }
  await app.query('insert into exclusive values (1)')
  await first.until('the stream continues on the previous write node', () => first.payloads.length === 3)
  const senders = `select concat_ws(' ', s.slot_name, r.usename, r.state, r.sent_lsn > r.flush_lsn, r.flush_lsn = s.confirmed_flush_lsn)
    from pg_stat_replication r left join pg_replication_slots s on s.active_pid = r.pid`
  assert.deepEqual(await column(senders), ['exclusive postgres streaming t t'])
  assert.equal(await one(`select pg_terminate_backend((${activePid}))`), 'true')
  await until('the slot is free', async () => (await peek('exclusive')).length === 3)
})

test("an exported snapshot has exactly the transactions before its slot's start", { skip }, async () => {
  await bench.setUp('create table snap (id serial primary key)')
  const writing = { isOver: false }
  const write = async (url: string): Promise<void> => {
    await using client = await open(url)
    while (!writing.isOver) await client.query('insert into snap default values')
  }
  const writers = [bench.cluster().url, bench.cluster().url, bench.cluster().urlOf(3)].map(write)
  const copies = []
  for (const round of range(1, 4)) {
    await using replication = await connectReplication(bench.cluster().url)
    const [created] = await replication.query(`CREATE_REPLICATION_SLOT snap${round} LOGICAL test_decoding`)
    await app.query(`begin isolation level repeatable read; set transaction snapshot '${created?.['snapshot_name']}'`)
    copies.push((await column('select id from snap')).map(Number))
    await app.query('commit')
  }
  writing.isOver = true
  await Promise.all(writers)
  const all = (await column('select id from snap order by id')).map(Number)
  for (const [index, copy] of copies.entries()) {
    await moveTo(1 + (index % 3))
    const streamed = await getIds(`snap${index + 1}`, 'snap')
    assert.deepEqual(
      [...copy, ...streamed].toSorted((a, b) => a - b),
      all,
    )
    await app.query(`select pg_drop_replication_slot('snap${index + 1}')`)
  }
})

test("pg_current_snapshot() tells which of the stream's transactions a read has seen", { skip }, async () => {
  await using _ = await openSlot('synced')
  const state = { isOver: false, id: 0 }
  const write = async (takesId: boolean, holdMs: number): Promise<void> => {
    await using client = await open(bench.cluster().url)
    while (!state.isOver) {
      await client.query(`begin; insert into synced values (${++state.id}, ${takesId ? 'pg_current_xact_id()' : 'null'});
        select pg_sleep(${holdMs / 1000}); commit`)
    }
  }
  const writers = [write(true, 200), write(false, 0), write(false, 30), write(false, 300)]
  const reads: { readonly snapshot: string; readonly ids: number[] }[] = []
  while (reads.length < 60 || state.id < 60) {
    const sql = `select pg_current_snapshot()::text as snapshot, array(select id from synced order by id) as ids`
    reads.push((await app.query(sql)).rows[0])
    await delay(10)
  }
  state.isOver = true
  await Promise.all(writers)
  const { rows } = await app.query(
    `select xid::text::bigint, data from pg_logical_slot_get_changes('synced', null, null)`,
  )
  for (const { snapshot, ids } of reads) {
    const [min = 0n, max = 0n, ...running] = (snapshot.match(/\d+/g) ?? []).map((id) => BigInt.asUintN(32, BigInt(id)))
    const seen = rows.filter(({ xid }) => BigInt(xid) < min || (BigInt(xid) < max && !running.includes(BigInt(xid))))
    const seenIds = insertedIds([{ changes: seen.map(({ data }) => data) }], 'synced')
    assert.deepEqual(
      seenIds.toSorted((a, b) => a - b),
      ids,
      snapshot,
    )
  }
})

test("a slot is lost before its consumer can compare a snapshot with another server's IDs", { skip }, async () => {
  await bench.setUp(`create role sync replication login password 'word'`)
  await using _ = await openSlot('unrelated')
  await moveTo(1)
  const url = Object.assign(new URL(bench.cluster().url), { username: 'sync', password: 'word' }).href
  await using sync = await open(url)
  const takeSnapshot = () => sync.query('begin isolation level repeatable read; select pg_current_snapshot(); commit')
  const poll = () => column(`select data from pg_logical_slot_get_changes('compared', null, null)`, [], sync)
  const startAgain = async (): Promise<void> => {
    await sync.query(
      `select pg_drop_replication_slot(slot_name) from pg_replication_slots where slot_name = 'compared'`,
    )
    await sync.query(`select pg_create_logical_replication_slot('compared', 'test_decoding')`)
  }

  await startAgain()
  await takeSnapshot()
  {
    await using stream = await connectReplication(url)
    stream.start('START_REPLICATION SLOT compared LOGICAL 0/0')
    await app.query('insert into unrelated values (1)')
    await stream.until('a transaction of the same server arrives', () => stream.payloads.length === 3)
    await moveTo(2)
    await app.query('insert into unrelated values (2)')
    const error = await stream.ended
    assert.deepEqual([Reflect.get(error, 'code'), stream.payloads.length], ['55000', 3])
    assert.match(Reflect.get(error, 'detail'), /Role "sync" has taken a snapshot/)
  }
  assert.equal(await one(`select wal_status from pg_replication_slots where slot_name = 'compared'`), 'lost')

  await startAgain()
  await app.query('insert into unrelated values (3)')
  await moveTo(3)
  await takeSnapshot()
  assert.equal(await outcomeOf(poll()), '55000', 'the snapshot follows a transaction of another server')

  await startAgain()
  await takeSnapshot()
  await bench.cluster().command(['restart', 'n3'])
  await moveTo(3)
  await app.query('insert into unrelated values (4)')
  assert.equal((await poll()).length, 3, 'a restarted server continues its IDs')
  await rebuild(3)
  await until('a rebuilt server does not', async () => (await outcomeOf(poll())) === '55000')
  await sync.query(`select pg_drop_replication_slot('compared')`)
  assert.deepEqual(await getIds('unrelated', 'unrelated'), [1, 2, 3, 4], "another role's slot continues")
})

test('a rebuilt write node serves a slot from another node, until no node has its changes', { skip }, async () => {
  await using _ = await openSlot('rebuilt')
  await app.query('insert into rebuilt values (1)')
  const stream = await peek('rebuilt')
  await rebuild(1)
  await rebuild(2)
  await moveTo(1)
  assert.deepEqual(await peek('rebuilt'), stream)
  await bench.cluster().command(['kill', 'n3'])
  assert.equal(await outcomeOf(peek('rebuilt')), '57P03')
  await rebuild(3)
  assert.equal(await outcomeOf(peek('rebuilt')), '55000')
  const status = `select wal_status from pg_replication_slots where slot_name = 'rebuilt'`
  await until('the slot is marked', async () => (await one(status)) === 'lost')
  await until('the status says so', async () =>
    /slot rebuilt of "postgres": lost/.test(await bench.cluster().command(['status'])),
  )
})

test('a subscriber copies and follows through the cluster URL, while each node is rebuilt', { skip }, async () => {
  const schema = `create table item (id int primary key, v text); create table other (id int primary key)`
  await app.query('create database shop')
  const url = new URL(bench.cluster().url)
  url.pathname = '/shop'
  await using shop = await open(url.href)
  await shop.query(`${schema}; insert into item select generate_series(1, 500); create publication feed for all tables`)
  await using subscriber = await startPlainServer()
  await withClient(subscriber.url, async (there) => {
    const writing = { isOver: false, id: 500 }
    const writer = (async () => {
      while (!writing.isOver)
        await shop.query(
          `with gone as (delete from item where id = $1 - 400), logged as (insert into other values ($1))
          insert into item values ($1, 'new')`,
          [++writing.id],
        )
    })()
    await there.query(`alter system set wal_retrieve_retry_interval = '200ms'`)
    await there.query(`select pg_reload_conf(); ${schema}`)
    await there.query(`create subscription feed connection '${url.href}' publication feed`)
    for (const node of [1, 2, 3]) {
      const lsn = await one('select pg_current_wal_lsn()', shop)
      const passed = `select bool_and(confirmed_flush_lsn >= '${lsn}') from pg_replication_slots where database = 'shop' and failover`
      await until('the subscriber has caught up', async () => (await one(passed)) === 'true')
      await rebuild(node)
    }
    writing.isOver = true
    await writer
    const wanted = await checksums(shop)
    await untilSucceeds('the subscriber has all rows', async () => assert.deepEqual(await checksums(there), wanted))
    await there.query('drop subscription feed')
  })
  await shop.query(`select pg_create_logical_replication_slot('feed', 'pgoutput')`)
  assert.equal(await outcomeOf(peek('feed')), '55000', 'it belongs to the other database')
  await shop.end()
  await using streaming = await connectReplication(url.href)
  streaming.start(`START_REPLICATION SLOT feed LOGICAL 0/0 (proto_version '1', publication_names 'feed')`)
  await until(
    'it streams',
    async () => (await column('select slot_name from pg_replication_slots where active')).join() === 'feed',
  )
  assert.equal(await outcomeOf(app.query('drop database shop')), '55006')
  await streaming[Symbol.asyncDispose]()
  await untilSucceeds('the database is dropped', () => app.query('drop database shop'))
  await until(
    'the slot is gone',
    async () => (await one(`select count(*) from pg_replication_slots where failover`)) === '0',
  )
  await app.query(`select pg_create_logical_replication_slot('feed', 'pgoutput'), pg_drop_replication_slot('feed')`)
})

test('a drain waits for the confirmation, so a consumer without a position repeats nothing', { skip }, async () => {
  await using _ = await openSlot('drained')
  await moveTo(2)
  const received = { lsn: 0n, confirms: false }
  await using lazy = await connectReplication(bench.cluster().url, {
    onKeepalive: (lsn) => received.confirms && lazy.confirm(lsn),
  })
  lazy.start('START_REPLICATION SLOT drained LOGICAL 0/0')
  await app.query('insert into drained values (1)')
  await lazy.until('the row arrives', () => lazy.payloads.length === 3)
  await waitForQuiescence(bench.cluster())
  received.confirms = true
  await bench.cluster().command(['drain', 'n2'])
  assert.equal(Reflect.get(await lazy.ended, 'code'), '57P01')
  await bench.cluster().command(['undrain', 'n2'])
  assert.deepEqual(await peek('drained'), [])
})

test("messages reach a slot once, and a user's message cannot pose as a label", { skip }, async () => {
  await using _ = await openSlot('messages')
  const direct = await bench.on(3)
  await direct.query(`select pg_logical_emit_message(true, 'outbox', 'in a transaction')`)
  await direct.query(`begin; select pg_logical_emit_message(false, 'beat', 'kept'); rollback`)
  await app.query(`select pg_logical_emit_message(true, 'allwrite_flush', 'x progress 999999999999999')`)
  await app.query('insert into messages values (1)')
  await moveTo(1)
  assert.deepEqual(
    await column(`select data from pg_logical_slot_get_changes('messages', null, null, 'include-xids', 'off')`),
    [
      'BEGIN',
      'message: transactional: 1 prefix: outbox, sz: 16 content:in a transaction',
      'COMMIT',
      'message: transactional: 0 prefix: beat, sz: 4 content:kept',
      'BEGIN',
      'table public.messages: INSERT: id[integer]:1 v[text]:null',
      'COMMIT',
    ],
  )
})

test("a stream uses its client's settings, and describes a table again on each connection", { skip }, async () => {
  await bench.setUp(
    'create table timed (id int primary key, at timestamptz)',
    'create publication timed for table timed',
  )
  await using _ = await openSlot('zoned', 'pgoutput')
  const start = (lsn: string) =>
    `START_REPLICATION SLOT zoned LOGICAL ${lsn} (proto_version '4', streaming 'parallel', publication_names 'timed')`
  await app.query(`insert into timed values (1, '2027-01-01 00:00Z')`)
  const lsn = await one('select pg_current_wal_lsn()')
  await app.query(`insert into zoned values (1); insert into timed values (2, '2027-01-01 00:00Z')`)
  await using tokyo = await connectReplication(bench.cluster().url, { options: '-c timezone=Asia/Tokyo' })
  tokyo.start(start(lsn))
  await tokyo.until('the row arrives', () => tokyo.payloads.length === 4)
  assert.deepEqual(changesOf(tokyo.payloads), [
    { kind: 'I', table: 'public.timed', values: ['2', '2027-01-01 09:00:00+09'] },
  ])
})

test('a node that was repaired does not show the repair in the stream', { skip }, async () => {
  await using _ = await openSlot('repaired')
  await app.query('insert into repaired values (1)')
  await waitForQuiescence(bench.cluster())
  await changeSilently(bench.cluster(), 2, 'insert into repaired values (99)')
  await moveTo(2)
  await app.query('insert into repaired values (2)')
  assert.equal(await outcomeOf(peek('repaired')), '57P03')
  assert.deepEqual(await getIds('repaired', 'repaired'), [1, 2])
  await changeSilently(bench.cluster(), 2, 'delete from repaired where id = 99')
})

test('a slot without a consumer is lost at --slot-wal, and one that keeps up is not', { skip }, async () => {
  await using slots = new AsyncDisposableStack()
  slots.use(await openSlot('abandoned'))
  await bench.setUp('create publication nothing', 'create table bulk (v text storage external)')
  slots.use(await openSlot('followed', 'pgoutput'))
  const consume = `select from pg_logical_slot_get_binary_changes('followed', null, null, 'proto_version', '1', 'publication_names', 'nothing')`
  const lost = `select slot_name from pg_replication_slots where wal_status = 'lost'`
  for (let round = 0; round < 12; round++) {
    await app.query(`insert into bulk select repeat('x', 1000000) from generate_series(1, 10)`)
    await app.query(consume)
  }
  await until('the slot is lost', async () => (await app.query(consume), (await one(lost)) !== ''), { everyMs: 500 })
  assert.deepEqual(await column(lost), ['abandoned'])
  assert.match((await errorOf(peek('abandoned'))).message, /can no longer access replication slot "abandoned"/)
  const { http } = JSON.parse(await bench.cluster().command(['status', '--json']))
  const metrics = async () => (await fetch(new URL('/metrics', http))).text()
  await until('the metric shows it', async () =>
    /allwrite_slot_lost\{slot="abandoned",database="postgres"\} 1/.test(await metrics()),
  )
})

test('bad requests get clear errors, and node ports keep their own slots', { skip }, async () => {
  await using _ = await openSlot('checked')
  await bench.setUp(`create role plain login password 'word'`)
  const outcomes = {
    [`select pg_create_logical_replication_slot('checked', 'pgoutput')`]: '42710',
    [`select pg_create_logical_replication_slot('Bad name', 'pgoutput')`]: '42602',
    [`select pg_create_logical_replication_slot('other', 'wal2json')`]: '0A000',
    [`select pg_create_logical_replication_slot('allwrite_copy_1_1', 'pgoutput')`]: '42501',
    [`select pg_logical_slot_get_changes('missing', null, null)`]: '42704',
    [`select pg_logical_slot_get_changes('checked', null, null, 'no-such-option', '1')`]: '22023',
    [`select pg_logical_slot_get_changes('checked', null, null, 'only-local', '1')`]: '0A000',
    [`set local role plain; select pg_logical_slot_get_changes('checked', null, null)`]: '42501',
    [`set local role plain; select pg_drop_replication_slot('checked')`]: '42501',
    [`set local role plain; select allwrite.ask_cluster('slots 1 7b7d')`]: '58000',
    [`set local role plain; select count(*), pg_current_wal_lsn() from pg_replication_slots`]: 'ok',
  }
  for (const [sql, outcome] of Object.entries(outcomes)) assert.equal(await outcomeOf(app.query(sql)), outcome, sql)
  await using replication = await connectReplication(bench.cluster().url)
  assert.equal(await outcomeOf(replication.query('START_REPLICATION SLOT checked LOGICAL FFFF/0')), '55000')
  const { message, hint } = await errorOf(replication.query('CREATE_REPLICATION_SLOT other LOGICAL wal2json'))
  assert.match(`${message}. ${hint}`, /"wal2json" is not supported.*Use pgoutput or test_decoding/)
  await replication.query('CREATE_REPLICATION_SLOT short TEMPORARY LOGICAL pgoutput')
  const slots = `select slot_name from pg_replication_slots where slot_name !~ '^allwrite(_\\d+)?$' order by 1`
  assert.deepEqual(await column(slots), ['checked', 'short'])
  await replication[Symbol.asyncDispose]()
  await until('the temporary slot is gone', async () => (await column(slots)).length === 1)

  const direct = await bench.on(1)
  await direct.query(`select pg_create_logical_replication_slot('own', 'test_decoding')`)
  await app.query('insert into checked values (1)')
  await waitForQuiescence(bench.cluster())
  assert.deepEqual(await column(slots, [], direct), ['own'])
  const changes = await column(
    `select data from pg_logical_slot_get_changes('own', pg_current_wal_insert_lsn(), null)`,
    [],
    direct,
  )
  assert.deepEqual(
    changes.filter((line) => !/^(BEGIN|COMMIT)/.test(line)),
    ['table public.checked: INSERT: id[integer]:1 v[text]:null'],
  )
  await direct.query(`select pg_drop_replication_slot('own')`)
})

test('after the last slot is dropped, no server keeps one', { skip }, async () => {
  const copies = `select count(*) from pg_get_replication_slots() where slot_name like 'allwrite_copy%'`
  for (const node of [1, 2, 3])
    await until('the copies are gone', async () => (await one(copies, await bench.on(node))) === '0')
  await assertAllEqual(bench.cluster())
})
