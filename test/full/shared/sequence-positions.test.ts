/** setval() is permanent and blocks no other session, and a sequence reads the same on all nodes (ADR 118). */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import type pg from 'pg'
import { withClient } from '#testing/client.ts'
import { connectTo } from '#testing/cluster-client.ts'
import { needsCluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { outcomeOf } from '#testing/errors.ts'
import { startPlainServer } from '#testing/plain-server.ts'
import { until, untilSucceeds } from '#testing/wait.ts'
import { useSharedCluster } from '../../system/rules-cluster.ts'

const skip = needsCluster
const bench = useSharedCluster()

const valueOf = async (client: pg.Client, sql: string): Promise<string> =>
  String((await client.query<unknown[]>({ text: `select (${sql})::text`, rowMode: 'array' })).rows[0]?.[0])

/** Calls `use` with two sessions of the cluster endpoint. */
async function withSessions(use: (one: pg.Client, other: pg.Client) => Promise<void>): Promise<void> {
  const clients = [await connectTo(bench.cluster().url), await connectTo(bench.cluster().url)] as const
  try {
    await use(...clients)
  } finally {
    await Promise.all(clients.map((client) => client.end()))
  }
}

const endings = {
  rollback: ['rollback'],
  savepoint: ['rollback to early', 'commit'],
  error: ['select 1 / 0', 'commit'],
}

for (const [sign, options] of [
  [1, ''],
  [-1, 'increment -1'],
] as const)
  test(`no rollback undoes setval() on a sequence with increment ${sign}`, { skip }, () =>
    withSessions(async (one, other) => {
      const name = sign > 0 ? 'ascending' : 'descending'
      await one.query(`create sequence ${name} ${options}`)
      for (const [ending, statements] of Object.entries(endings))
        for (const target of [1_000, 66_000, 5_000_000, 7].map((value) => sign * value)) {
          await one.query('begin; savepoint early')
          await one.query(`select setval('${name}', ${target})`)
          for (const sql of statements) await outcomeOf(one.query(sql))
          assert.equal(await valueOf(other, `nextval('${name}')`), String(target + sign), ending)
        }
    }),
  )

test('setval() and nextval() do not wait for each other’s open transactions', { skip }, () =>
  withSessions(async (one, other) => {
    await one.query('create sequence busy cache 1')
    await other.query(`begin; select nextval('busy')`)
    for (const isolation of ['read committed', 'repeatable read', 'serializable']) {
      await one.query(`begin isolation level ${isolation}`)
      for (const target of [3_000_000, 5]) {
        assert.equal(await valueOf(one, `setval('busy', ${target})`), String(target))
        assert.equal(await valueOf(one, `currval('busy')`), String(target))
        assert.equal(await valueOf(other, `nextval('busy')`), String(target + 1))
      }
      await one.query('commit')
    }
    await other.query('commit')
  }),
)

test('the pool does not replay setval() after other sessions have used the sequence', { skip }, () =>
  withSessions(async (one, other) => {
    await one.query('create sequence replayed; create table contended as select 1 as id, 0 as n')
    await one.query('alter table contended add primary key (id)')
    const rival = await bench.on((await valueOf(one, 'select node from allwrite.node')) === '1' ? 2 : 1)
    await one.query(`begin; select setval('replayed', 100); update contended set n = n + 1`)
    const taken = Number(await valueOf(other, `nextval('replayed')`))
    await rival.query('update contended set n = n + 1')
    assert.equal(await outcomeOf(one.query('commit')), '40001')
    assert(Number(await valueOf(other, `nextval('replayed')`)) > taken)
  }),
)

test('setval() needs only UPDATE, discards cached values and fires no event trigger', { skip }, async () => {
  const role = `setter_${process.pid}`
  await bench.setUp(
    `create sequence granted cache 10; create sequence hidden; create role ${role}`,
    `grant update on granted to ${role}; grant usage on hidden to ${role}; create table fired (tag text)`,
    `create function fire() returns event_trigger language plpgsql security definer as 'begin insert into fired values (tg_tag); end'`,
    `create event trigger fire on ddl_command_end when tag in ('ALTER SEQUENCE') execute function fire()`,
  )
  await bench.withClient(1, async (client) => {
    await client.query(`set role ${role}`)
    assert.equal(await valueOf(client, `nextval('granted')`), '1')
    for (const target of [500, 900_000, 3]) {
      await client.query(`select setval('granted', ${target}, false)`)
      assert.equal(await valueOf(client, `nextval('granted')`), String(target))
    }
    assert.equal(await outcomeOf(client.query(`select setval('hidden', 5)`)), '42501')
    assert.equal(await valueOf(client, `pg_sequence_last_value('granted')`), 'null')
    await client.query('reset role; begin read only')
    assert.equal(await outcomeOf(client.query(`select setval('hidden', 5)`)), '25006')
    await client.query('rollback')
  })
  assert.equal(await bench.everywhere('select count(*) from fired'), '0')
  await bench.setUp('drop event trigger fire; drop sequence granted, hidden', `drop role ${role}`)
})

test('setval() belongs to a transaction that has created or restarted the sequence', { skip }, () =>
  withSessions(async (one, other) => {
    await one.query(`begin; create sequence own; select setval('own', 200000); commit`)
    await one.query(`begin; alter sequence own restart; select setval('own', 5)`)
    assert.equal(await valueOf(one, `pg_sequence_last_value('own')`), '5')
    await one.query('rollback')
    assert.equal(await valueOf(other, `nextval('own')`), '200001')
    await one.query(`begin; alter sequence own rename to owned; select setval('owned', 900000); commit`)
    assert.equal(await valueOf(other, `nextval('owned')`), '900001')
    await one.query(`begin; select setval('owned', 3); alter sequence owned increment 2; commit`)
    assert.equal(await valueOf(other, `nextval('owned')`), '5')
    await one.query(`begin; select setval('owned', 1); drop sequence owned; commit`)
    await assertAllEqual(bench.cluster())
  }),
)

test('setval() commits after any change of the sequence in the same transaction', { skip }, () =>
  withSessions(async (one, other) => {
    await one.query('create table widened (id serial, n int generated by default as identity, note text)')
    for (const [ddl, name, target] of [
      ['alter sequence widened_id_seq as bigint', 'widened_id_seq', 3_000_000_000],
      ['alter sequence widened_id_seq owned by widened.id', 'widened_id_seq', 5],
      ['create table swapped (like widened); alter sequence widened_id_seq owned by swapped.id', 'widened_id_seq', 3],
      ['alter table widened alter n type bigint', 'widened_n_seq', 3_000_000_000],
      ['alter table widened alter note type varchar', 'widened_n_seq', 7],
    ] as const) {
      await one.query(`begin; ${ddl}; select setval('${name}', ${target}); comment on table widened is 'x'; commit`)
      assert.equal(await valueOf(other, `nextval('${name}')`), String(target + 1), ddl)
    }
    await assertAllEqual(bench.cluster())
  }),
)

/** Statements that keep a sequence's file, and the one that rewrites it. */
const alterations = [
  'alter sequence kept.t_id_seq rename to renamed',
  'alter table kept.t set schema public',
  'alter schema kept rename to renamed',
  'alter sequence kept.t_id_seq owned by none',
  'alter table kept.t alter note type varchar',
  'alter sequence kept.t_id_seq as bigint',
  'alter table kept.t owner to pg_monitor',
]

/** Sets a sequence after each alteration, rolls back, and returns the values that follow. */
async function setAfterAlterations(one: pg.Client, other: pg.Client): Promise<string[]> {
  const seen: string[] = []
  for (const ddl of alterations)
    for (const [ending, statements] of Object.entries(endings)) {
      await one.query(
        `create schema kept; create table kept.t (id serial, note text); select setval('kept.t_id_seq', 50)`,
      )
      const oid = await valueOf(one, `'kept.t_id_seq'::regclass::oid`)
      for (const target of ending === 'savepoint' ? [5_000_000] : [5_000_000, 7]) {
        await one.query(`begin; ${ddl}; savepoint early; select setval(${oid}, ${target}); select nextval(${oid})`)
        for (const sql of statements) await outcomeOf(one.query(sql))
        const values = [await valueOf(other, `pg_sequence_last_value(${oid})`), await valueOf(other, `nextval(${oid})`)]
        seen.push(`${ddl}, ${ending}: ${values.join()}`)
      }
      await one.query('drop schema if exists kept, renamed cascade; drop table if exists t')
    }
  return seen
}

test('a rollback undoes setval() after DDL only if it does in PostgreSQL', { skip }, async () => {
  await using plain = await startPlainServer()
  const expected = await withClient(plain.url, (client) => setAfterAlterations(client, client))
  await withSessions(async (one, other) => assert.deepEqual(await setAfterAlterations(one, other), expected))
  await assertAllEqual(bench.cluster())
})

test('a waiting session and another node continue after a setval() whose DDL is rolled back', { skip }, async () => {
  await bench.setUp('create sequence awaited')
  await withSessions(async (one, other) => {
    await one.query(`begin; alter sequence awaited rename to gone; select setval('gone', 9000000)`)
    const next = valueOf(other, `nextval('awaited')`)
    const waiters = 'select count(*) from pg_lock_status() where not granted'
    await until('the other session waits', async () => (await valueOf(one, waiters)) !== '0')
    await one.query('rollback')
    assert.equal(await next, '9000001')
  })
  for (const node of [2, 3]) assert(Number(await valueOf(await bench.on(node), `nextval('awaited')`)) > 9_000_001)
})

test(
  'after a rollback to a savepoint, nextval() fails instead of returning a value before the setval()',
  { skip },
  () =>
    withSessions(async (one, other) => {
      await one.query('create table saved (id serial, note text)')
      await one.query(`begin; alter table saved alter note type varchar; savepoint early;
      select setval('saved_id_seq', 9000000); rollback to early`)
      assert.equal(await outcomeOf(one.query(`select nextval('saved_id_seq')`)), '40001')
      await one.query('rollback')
      assert.equal(await valueOf(other, `nextval('saved_id_seq')`), '9000001')
    }),
)

test('a commit includes a setval() that a rollback to a savepoint has left in place', { skip }, async () => {
  for (const [name, begin] of Object.entries({
    outer_ddl: 'alter table outer_ddl alter note type varchar; savepoint early',
    inner_ddl: 'savepoint early; alter table inner_ddl alter note type varchar',
  })) {
    await bench.setUp(`create table ${name} (id serial, note text)`)
    const client = await bench.on(1)
    await client.query(`begin; ${begin}; select setval('${name}_id_seq', 9000000); rollback to early;
      insert into ${name} values (0); commit`)
    // No crash can separate two rows that one transaction has written.
    const together = `select q.next > 9000000 and q.xmin = t.xmin from allwrite.sequence q, ${name} t
      where q.name = 'public.${name}_id_seq'`
    assert.equal(await valueOf(client, together), 'true', name)
    assert.equal(await valueOf(client, `nextval('${name}_id_seq')`), '9000001')
  }
  await assertAllEqual(bench.cluster())
})

test('setval() does not fail beside DDL that conflicts with all writers', { skip }, () =>
  withSessions(async (one, other) => {
    await one.query(`create sequence restored; create table parted (id int) partition by list (id)`)
    let isDone = false
    const attach = async (): Promise<void> => {
      for (const id of [1, 2, 3, 4]) {
        await other.query(`create table parted_${id} partition of parted for values in (${id});
          create index parent_${id} on only parted (id); create index child_${id} on parted_${id} (id)`)
        await other.query(`alter index parent_${id} attach partition child_${id}`)
      }
    }
    const set = async (): Promise<void> => {
      // Only the first call needs a new range, so the others commit in quick succession.
      for (let target = 3_000_000_000; !isDone; target++) await one.query(`select setval('restored', ${target})`)
    }
    await Promise.all([attach().finally(() => (isDone = true)), set()])
  }),
)

test('setval() outlasts an open transaction that alters another column of its table', { skip }, () =>
  withSessions(async (one, other) => {
    await one.query('create table retyped (id serial, note text)')
    await other.query('begin; alter table retyped alter note type varchar')
    const set = `select setval('retyped_id_seq', 9000000)`
    assert.equal(await outcomeOf(one.query(`set local statement_timeout = '6s'; ${set}`)), '57014')
    await Promise.all([one.query(set), other.query('commit')])
    assert.equal(await valueOf(other, `nextval('retyped_id_seq')`), '9000001')
  }),
)

test('setval() voids the ranges of the other nodes, but repeats none of their later values', { skip }, async () => {
  await bench.setUp('create sequence spread')
  const [first, second] = [await bench.on(1), await bench.on(2)]
  // While a transaction uses the sequence, the other node takes its values from a range of its own.
  await first.query(`begin; select nextval('spread')`)
  const taken = Number(await valueOf(second, `nextval('spread')`))
  await first.query(`select setval('spread', ${taken - 1}); commit`)
  assert(Number(await valueOf(first, `nextval('spread')`)) > taken)
  await first.query(`begin; select setval('spread', 9000000); rollback`)
  assert(Number(await valueOf(second, `nextval('spread')`)) > 9_000_000)
})

for (const [table, restart] of Object.entries({
  altered: 'alter sequence altered_id_seq restart',
  truncated: 'truncate truncated restart identity',
}))
  test(`an uncommitted restart blocks nextval() on the other nodes: ${restart}`, { skip }, async () => {
    await bench.setUp(`create table ${table} (id serial primary key)`)
    const next = `nextval('${table}_id_seq')`
    await bench.withClient(2, async (second) => {
      await bench.withClient(1, async (first) => {
        await first.query(`begin; ${restart}`)
        // The statement does not wait for a node that is slow to respond.
        const locks = `select count(*) from pg_lock_status() where relation = '${table}_id_seq'::regclass
          and mode = 'AccessExclusiveLock' and granted`
        await until('n2 has locked the sequence', async () => (await valueOf(second, locks)) !== '0')
        assert.equal(await outcomeOf(second.query(`set local lock_timeout = '50ms'; select ${next}`)), '55P03')
        await first.query(`insert into ${table} default values; commit`)
      })
      await assertAllEqual(bench.cluster())
      assert(Number(await valueOf(second, next)) > 1)
    })
  })

/** Returns the distinct results of all ways to read a sequence, on all nodes. */
async function readEverywhere(name: string): Promise<string[]> {
  const readings = [
    `select last_value from pg_sequences where sequencename = '${name}'`,
    `select max(last_value) filter (where sequencename = '${name}') from pg_sequences`,
    `pg_sequence_last_value('${name}')`,
    `select ${name}.last_value from ${name} where is_called`,
    `select public.${name}.last_value from public.${name} where is_called and tableoid = '${name}'::regclass`,
    `select last_value from (select tableoid, * from ${name}) s where is_called and tableoid = '${name}'::regclass`,
    `select last_value from (table public.${name}) s where is_called`,
    `select last_value from pg_get_sequence_data('${name}') where is_called`,
  ]
  const values = new Set<string>()
  for (const node of [1, 2, 3]) for (const sql of readings) values.add(await valueOf(await bench.on(node), sql))
  return [...values]
}

test('a sequence shows its last value on every node', { skip }, async () => {
  await bench.setUp('create table counted (id serial primary key); create sequence another')
  assert.deepEqual(await readEverywhere('counted_id_seq'), ['null'])
  await bench.setUp('insert into counted select from generate_series(1, 5000)')
  assert.deepEqual(await readEverywhere('counted_id_seq'), ['5000'])
  await bench.setUp(`select setval('counted_id_seq', 40)`)
  assert.deepEqual(await readEverywhere('counted_id_seq'), ['40'])
})

test('a query of a table is not mistaken for one of a sequence', { skip }, async () => {
  await bench.setUp(
    'create schema aside; create sequence aside.twin; create table twin (id int check (id > 0))',
    'create trigger quiet before update on twin for each row execute function suppress_redundant_updates_trigger()',
    'create table located (id int check (tableoid <> 0))',
    'create trigger quiet before update on located for each row execute function suppress_redundant_updates_trigger()',
    'create sequence shadowed',
  )
  await bench.withClient(1, async (client) => {
    await client.query('create temp table shadowed (id int)')
    for (const table of ['twin', 'located', 'shadowed'])
      assert.equal(await valueOf(client, `select count(id) from ${table}`), '0')
  })
})

test('after concurrent use, a sequence shows a value that no node has passed', { skip }, async () => {
  await bench.setUp('create sequence shared')
  const [first, second] = [await bench.on(1), await bench.on(2)]
  await first.query(`begin; select nextval('shared')`)
  const taken = await valueOf(second, `nextval('shared')`)
  await first.query('commit')
  const [shown, ...others] = await readEverywhere('shared')
  assert(Math.min(...[shown, ...others].map(Number)) >= Number(taken), `${shown} after ${taken}`)
})

test('code that selects from a sequence on another node sees its last value', { skip }, async () => {
  await bench.setUp(
    `create sequence walked; create function position_of(name text) returns bigint language plpgsql as $$
       declare found bigint; begin execute format('select last_value from %I', name) into found; return found; end $$`,
    `select setval('walked', 77)`,
  )
  // A node that responds too late keeps the range. The reader then fails, or moves past it.
  const shown = Number(
    await untilSucceeds('n2 reads the sequence', async () => valueOf(await bench.on(2), `position_of('walked')`)),
  )
  const next = Number(await valueOf(await bench.on(2), `nextval('walked')`))
  assert(shown === 77 ? next === 78 : next === shown && shown > 77, `${shown}, then ${next}`)
})

/** Creates a sequence, and returns queries for its last value that the agent cannot rewrite. */
async function createIndirectReads(name: string): Promise<string[]> {
  await bench.setUp(`create sequence ${name}; create schema ${name}; create table ${name}.${name} ();
    create view ${name}_inner as table public.${name}; create view ${name}_view as table ${name}_inner;
    create function ${name}_stored() returns bigint return (select last_value from public.${name});
    create function ${name}_whole() returns bigint language plpgsql
      as 'declare r record; begin select * into r from "${name}"; return r.last_value; end'`)
  return [
    `select last_value from ${name}_view`,
    `${name}_stored()`,
    `${name}_whole()`,
    `select last_value from ${name}`,
  ]
}

test('a view, a function or an ambiguous name shows where a sequence continues', { skip }, async () => {
  for (const index of [0, 1, 2, 3]) {
    const name = `viewed${index}`
    const reading = (await createIndirectReads(name))[index] ?? ''
    await bench.setUp(`select setval('${name}', 77)`)
    const reader = await bench.on(2)
    const shown = Number(await valueOf(reader, reading))
    const next = Number(await valueOf(reader, `nextval('${name}')`))
    assert(shown === 77 ? next === 78 : next === shown && shown > 77, `${reading}: ${shown}, then ${next}`)
    // The node's own share would begin here.
    assert.notEqual(shown, 65_537, reading)
  }
})

test('such a query fails if another node keeps the sequence', { skip }, async () => {
  const readings = await createIndirectReads('kept')
  await bench.setUp('create sequence kept_apart')
  await bench.withClient(1, async (first) => {
    await first.query(`begin; select nextval('kept'), nextval('kept_apart')`)
    await bench.withClient(2, async (second) => {
      await second.query('create temporary table scratch ()')
      for (const sql of [...readings, 'select last_value from kept_apart'])
        await assert.rejects(valueOf(second, sql), { code: '0A000', hint: /pg_sequence_last_value/ }, sql)
      assert.equal(await valueOf(second, 'select last_value from public.kept'), '1')
      await second.query('set search_path = kept')
      assert.equal(await valueOf(second, 'select count(*) from kept'), '0')
    })
  })
})

/** Creates functions whose use of a sequence shows in no SQL string. */
const computedCode = `create or replace function computed(query text) returns bigint language plpgsql as $$
    declare found bigint; begin execute reverse(query) into found; return found; end $$`
const computed = (query: string): string => `computed('${query.split('').toReversed().join('').replaceAll("'", "''")}')`

test('a computed query never shows the position of its own node instead of the cluster’s', { skip }, async () => {
  await bench.setUp(computedCode)
  for (const [name, run] of Object.entries({
    alone: (read: string) => `select ${read}`,
    in_block: (read: string) => `begin read only; select ${read}; commit`,
    added_to: (read: string) => `select setval('added_to', ${read} + 0)`,
  })) {
    await bench.setUp(`create sequence ${name}`, `select setval('${name}', 77)`)
    const sql = run(computed(`select last_value from ${name}`))
    const results = await untilSucceeds(`n2 reads ${name}`, () =>
      bench.withClient(2, (client) => client.query<unknown[]>({ text: sql, rowMode: 'array' })),
    )
    const shown = Number([results].flat().flatMap(({ rows }) => rows)[0]?.[0])
    // A node that responds too late keeps the range, and the reader moves past it. Its own share would begin at 65,537.
    assert(shown === 77 || shown > 65_537, `${name}: ${shown}`)
  }
})

test(
  'a computed query fails if another node keeps the sequence, but other dynamic SQL does not',
  { skip },
  async () => {
    await bench.setUp(computedCode, 'create sequence held')
    await bench.withClient(1, async (first) => {
      await first.query(`begin; select nextval('held')`)
      await bench.withClient(2, async (second) => {
        const read = valueOf(second, computed('select last_value from held'))
        await assert.rejects(read, { code: '0A000', hint: /pg_sequence_last_value/ })
        assert.equal(await valueOf(second, `select last_value + ${computed('select 1')} from held`), '2')
        assert.equal(await valueOf(second, computed(`select pg_sequence_last_value('held')`)), '1')
      })
    })
  },
)

test(
  'a computed query cannot show an outdated position before a rollback, or beside a direct read',
  { skip },
  async () => {
    await bench.setUp(computedCode, 'create sequence peeked')
    const read = computed('select last_value from peeked')
    await bench.withClient(1, async (first) => {
      await first.query(`begin; select nextval('peeked')`)
      // After a pause of n1, n2 would claim the sequence, and could then show its position.
      const keepUsing = () => first.query(`select nextval('peeked') where false`)
      await bench.withClient(2, async (second) => {
        for (const statements of [
          [`select ${read}`],
          ['table peeked', `select ${read}`],
          [`select ${read}, (select last_value from peeked)`],
          [`declare c cursor for select ${read}`, 'fetch c'],
        ])
          for (const queryMode of [undefined, 'extended'] as const) {
            await keepUsing()
            await second.query(['begin', ...statements.slice(0, -1)].join(';'))
            const query = { text: statements.at(-1) ?? '', queryMode }
            assert.equal(await outcomeOf(second.query(query)), '0A000', statements.join())
            await second.query('rollback')
          }
        await keepUsing()
        await second.query('begin; table peeked')
        assert.equal(await valueOf(second, `select last_value + ${computed('select 1')} from peeked`), '2')
        await second.query('commit')
      })
    })
  },
)

test(
  'values ascend and are shown although only dynamic SQL takes them, on one node after another',
  { skip },
  async () => {
    await bench.setUp(computedCode, 'create sequence rising; create view rising_view as table rising')
    // The other nodes' own ranges are then below the last value.
    await bench.setUp(`select max(nextval('rising')) from generate_series(1, 100000)`)
    const next = computed(`select nextval('rising')`)
    let last = Number(await valueOf(await bench.on(1), `nextval('rising')`))
    for (const [node, sql] of [
      [2, next],
      [1, next],
      [3, next],
      [1, `nextval('rising')`],
    ] as const) {
      const value = Number(await valueOf(await bench.on(node), sql))
      assert(value > last, `${value} on n${node} after ${last}`)
      last = value
    }
    const second = await bench.on(2)
    assert(Number(await valueOf(second, computed('select last_value from rising'))) >= last)
    assert(Number(await valueOf(await bench.on(3), 'select last_value from rising_view')) >= last)
  },
)

test(
  'an explicit transaction that would take a value out of order fails, and its retry succeeds',
  { skip },
  async () => {
    await bench.setUp(computedCode, 'create sequence ordered', `select nextval('ordered')`)
    const take = (node: number) =>
      bench.withClient(node, async (client) => {
        await client.query('begin')
        return Number(await valueOf(client, computed(`select nextval('ordered')`)))
      })
    let last = 1
    for (const node of [2, 1]) {
      await assert.rejects(take(node), { code: '40001' })
      const value = await take(node)
      assert(value > last, `${value} after ${last}`)
      last = value
    }
  },
)
