/** Change data capture: old rows and logical messages reach the replication slots of every node (ADR 70). */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { needsCluster } from '#testing/cluster.ts'
import { assertAllEqual, waitForQuiescence } from '#testing/equality.ts'
import { outcomeOf } from '#testing/errors.ts'
import { connectReplication } from '#testing/replication-client.ts'
import { assertOneWon, overlap, useCluster } from '../system/rules-cluster.ts'

const skip = needsCluster
const bench = useCluster({ nodes: 2 })

const exec = async (number: number, ...statements: string[]): Promise<void> => {
  await waitForQuiescence(bench.cluster())
  await bench.withClient(number, async (client) => {
    for (const statement of statements) await client.query(statement)
  })
}

const onEachNode = async <Row>(text: string): Promise<Row[][]> => {
  await waitForQuiescence(bench.cluster())
  const rowsOn = (number: number) =>
    bench.withClient(number, async (client) =>
      (await client.query<[Row]>({ text, rowMode: 'array' })).rows.map(([value]) => value),
    )
  return [await rowsOn(1), await rowsOn(2)]
}

/** Runs `write`, and returns what a test_decoding slot of each node shows for it, which must be the same. Empty transactions are omitted. */
const decoded = async (write: () => Promise<void>): Promise<string[]> => {
  await onEachNode(`select pg_create_logical_replication_slot('decoded', 'test_decoding')`)
  try {
    await write()
    const lines = await onEachNode<string>(
      `select regexp_replace(data, '^(table public\\.|message: )', '') from pg_logical_slot_get_changes('decoded', null, null, 'include-xids', 'off')`,
    )
    const [first, second] = lines.map((all) =>
      all
        .join('\n')
        .replaceAll(/BEGIN\nCOMMIT\n?/g, '')
        .trim(),
    )
    assert.equal(first, second)
    return String(first).split('\n')
  } finally {
    await onEachNode(`select pg_drop_replication_slot('decoded')`)
  }
}

const changesOf = (lines: readonly string[]): string[] => lines.filter((line) => !/^(BEGIN|COMMIT)$/.test(line))

/** Returns `relreplident` and the identity index of a table, which must be the same on all nodes. */
const identityOf = (table: string): Promise<string> =>
  bench.everywhere(
    `select concat(relreplident, (select ' ' || indexrelid::regclass from pg_index where indrelid = c.oid and indisreplident))
       from pg_class c where oid = '${table}'::regclass`,
  )

const emit = (content: string, prefix = 'outbox'): string =>
  `select pg_logical_emit_message(true, '${prefix}', ${content})`
const message = (content: string, prefix = 'outbox'): string =>
  `transactional: 1 prefix: ${prefix}, sz: ${Buffer.byteLength(content)} content:${content}`

test('REPLICA IDENTITY FULL is kept, and every slot shows the old rows of all nodes’ changes', { skip }, async () => {
  // This is pg_dump's order. The table already has FULL when it is declared, because it has no key yet.
  await bench.setUp(
    'create table whole (id int, v text); create table plain (id int primary key, v text)',
    'alter table only whole replica /* of the owner */ identity full',
    'alter table whole add primary key (id)',
    'create unique index whole_v on whole (v); drop index whole_v',
    `insert into whole values (1, 'a'), (2, 'b'); insert into plain values (1, 'a')`,
  )
  assert.deepEqual([await identityOf('whole'), await identityOf('plain')], ['f', 'd'])
  const lines = await decoded(async () => {
    await exec(1, `update whole set v = 'c' where id = 1`)
    await exec(2, 'delete from whole where id = 2', 'delete from plain')
  })
  assert.deepEqual(changesOf(lines), [
    `whole: UPDATE: old-key: id[integer]:1 v[text]:'a' new-tuple: id[integer]:1 v[text]:'c'`,
    `whole: DELETE: id[integer]:2 v[text]:'b'`,
    'plain: DELETE: id[integer]:1',
  ])
  await bench.setUp('create table reverted (id int primary key)', 'alter table reverted replica identity full')
  await bench.setUp('alter table reverted replica identity default')
  assert.equal(await identityOf('reverted'), 'd')
})

test(
  'USING INDEX is kept if the index covers all unique indexes, and its rows are still certified',
  { skip },
  async () => {
    await bench.setUp(
      'create table keyless (code text not null unique, v int); alter table keyless replica identity using index keyless_code_key',
      'create table wide (id int primary key, tenant int not null, unique (tenant, id))',
      'alter table wide replica identity using index wide_tenant_id_key',
      `insert into keyless values ('a', 0), ('b', 0); insert into wide values (1, 7), (2, 7)`,
    )
    assert.deepEqual(
      [await identityOf('keyless'), await identityOf('wide')],
      ['i keyless_code_key', 'i wide_tenant_id_key'],
    )
    const lines = await decoded(async () => {
      await exec(1, `update keyless set code = 'c' where code = 'a'`)
      // With DDL, the other node applies the rows through SQL.
      await exec(
        2,
        `update wide set id = 3 where id = 1; update keyless set code = 'd' where code = 'c'; create table beside ()`,
      )
    })
    assert.deepEqual(changesOf(lines), [
      `keyless: UPDATE: old-key: code[text]:'a' new-tuple: code[text]:'c' v[integer]:0`,
      'wide: UPDATE: old-key: id[integer]:1 tenant[integer]:7 new-tuple: id[integer]:3 tenant[integer]:7',
      `keyless: UPDATE: old-key: code[text]:'c' new-tuple: code[text]:'d' v[integer]:0`,
    ])
    const [left, right] = [await bench.on(1), await bench.on(2)]
    for (const [one, other] of [
      [`update keyless set v = 1 where code = 'b'`, `delete from keyless where code = 'b'`],
      ['update wide set id = 9 where id = 2', 'insert into wide values (9, 8)'],
    ] as const) {
      assertOneWon(await overlap(left, one, right, other), one)
      await assertAllEqual(bench.cluster())
    }
    await bench.setUp('alter table keyless drop constraint keyless_code_key', 'update keyless set v = 2')
    assert.equal(await identityOf('keyless'), 'f')
  },
)

test('a second unique index widens the identity only while certification needs its old values', { skip }, async () => {
  await bench.setUp(
    'create table page (id int primary key, slug varchar(80) unique, title text); create unique index on page (lower(title))',
    'create table period (id int primary key, length interval unique)',
    'create table seat (id int primary key, place int unique deferrable)',
    'create table sliced (id int primary key, code int, unique (id, code)) partition by hash (id)',
    'create table slice partition of sliced for values with (modulus 1, remainder 0)',
  )
  const identities = async (): Promise<string> => {
    let all = ''
    for (const table of ['page', 'period', 'seat', 'slice']) all += await identityOf(table)
    return all
  }
  assert.equal(await identities(), 'dffd')
  await bench.setUp(
    'create table link (slug text references page (slug))',
    'create publication filtered for table sliced where (code > 0) with (publish_via_partition_root)',
  )
  assert.equal(await identities(), 'ffff')
  await bench.setUp('drop publication filtered')
})

test('an identity that cannot be used is reported, and takes effect once it can', { skip }, async () => {
  await bench.setUp(
    'create table narrow (id int primary key, code text not null unique)',
    'create table computed (id int primary key, twice int generated always as (2 * id) virtual)',
  )
  await bench.withClient(1, async (client) => {
    const notices: unknown[] = []
    client.on('notice', (notice) => notices.push(notice.message))
    await client.query('alter table narrow replica identity using index narrow_code_key')
    await client.query('alter table computed replica identity full')
    assert.deepEqual(notices, [
      'table "narrow" uses REPLICA IDENTITY DEFAULT in a cluster',
      'table "computed" uses REPLICA IDENTITY DEFAULT in a cluster',
    ])
  })
  await bench.setUp('insert into computed values (1); update computed set id = 2')
  assert.deepEqual([await identityOf('narrow'), await identityOf('computed')], ['d narrow_code_key', 'd'])
  await bench.setUp('alter table narrow drop constraint narrow_pkey; alter table computed drop column twice')
  assert.deepEqual([await identityOf('narrow'), await identityOf('computed')], ['i narrow_code_key', 'f'])
})

test(
  'a transactional message reaches every slot, in its transaction and in order with its rows',
  { skip },
  async () => {
    await bench.setUp('create table orders (id int primary key)', `create role emitter; grant all on orders to emitter`)
    const lines = await decoded(async () => {
      await exec(
        1,
        'set role emitter',
        'begin',
        emit(`'one'`),
        'insert into orders values (1)',
        emit(`'twö'::text`),
        'commit',
      )
      await exec(
        2,
        'begin',
        emit(`'undone'`),
        'rollback',
        'begin',
        'savepoint s',
        emit(`'undone'`),
        'rollback to s',
        'commit',
      )
      await exec(2, emit(`'alone'::bytea`, 'allwrite'))
      await exec(
        1,
        'begin',
        'insert into orders values (2)',
        emit(`'by SQL'`),
        'create table ddl ()',
        'insert into orders values (3)',
        'commit',
      )
    })
    const row = (id: number): string => `orders: INSERT: id[integer]:${id}`
    const transactions = [
      ['BEGIN', message('one'), row(1), message('twö'), 'COMMIT'],
      ['BEGIN', message('alone', 'allwrite'), 'COMMIT'],
      ['BEGIN', row(2), message('by SQL'), row(3), 'COMMIT'],
    ]
    assert.deepEqual(lines, transactions.flat())
    assert.equal(await bench.everywhere('select count(*) from allwrite.message'), '0')
  },
)

test('a replication client receives binary and large messages of other nodes unchanged', { skip }, async () => {
  await bench.setUp('create publication everything for all tables')
  await using cdc = await connectReplication(bench.cluster().urlOf(1))
  await cdc.query('CREATE_REPLICATION_SLOT streamed TEMPORARY LOGICAL pgoutput NOEXPORT_SNAPSHOT')
  const contents = [Buffer.from([0, 255, 92, 10]), Buffer.alloc(0), Buffer.alloc(1_000_000, Buffer.from([0, 200, 7]))]
  await bench.withClient(2, async (client) => {
    for (const content of contents) await client.query(emit('$1::bytea', 'allwrite'), [content])
  })
  cdc.start(
    `START_REPLICATION SLOT streamed LOGICAL 0/0 (proto_version '1', publication_names 'everything', messages 'true')`,
  )
  const received = (): Buffer[] => cdc.payloads.filter((payload) => 'MRID'.includes(payload.toString('latin1', 0, 1)))
  await cdc.until('all messages', () => received().length >= contents.length)
  // The type, the flags, the LSN, the prefix and the length precede the content.
  assert.deepEqual(
    received().map((payload) => [payload.toString('latin1', 0, 2), payload.subarray(23)]),
    contents.map((content) => ['M\x01', content]),
  )
})

test(
  'a non-transactional message stays on its node, and a read-only transaction cannot emit any other',
  { skip },
  async () => {
    await onEachNode(`select pg_create_logical_replication_slot('own', 'test_decoding')`)
    await exec(2, 'begin read only', `select pg_logical_emit_message(false, 'beat', 'x')`, 'commit')
    const beats = await onEachNode(
      `select count(*)::int from pg_logical_slot_get_changes('own', null, null) where data ~ 'prefix: beat'`,
    )
    assert.deepEqual(beats, [[0], [1]])
    await onEachNode(`select pg_drop_replication_slot('own')`)
    await bench.withClient(1, async (client) => {
      await client.query('begin read only')
      assert.equal(await outcomeOf(client.query(emit(`'x'`))), '25006')
    })
  },
)

test('after a crash, a node keeps declared identities, and its slot has each message once', { skip }, async () => {
  const lines = await decoded(async () => {
    await exec(1, emit(`'own'`))
    await exec(2, emit(`'before'`))
    await bench.cluster().command(['kill', 'n1'])
    await bench.withClient(2, (client) => client.query(`${emit(`'meanwhile'`)}; delete from whole`))
    await bench.cluster().command(['start', 'n1'])
    await bench.serving()
  })
  assert.deepEqual(changesOf(lines), [
    message('own'),
    message('before'),
    message('meanwhile'),
    `whole: DELETE: id[integer]:1 v[text]:'c'`,
  ])
  assert.equal(await identityOf('whole'), 'f')
})
