/**
 * Procedures and DO blocks that commit or roll back. Each of their transactions is certified, and the results match a
 * single PostgreSQL server.
 */
import assert from 'node:assert/strict'
import type { Socket } from 'node:net'
import { test } from 'node:test'
import pg from 'pg'
import { withClient } from '#testing/client.ts'
import { needsCluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { errorOf, fieldsOf, outcomeOf } from '#testing/errors.ts'
import { startPlainServer } from '#testing/plain-server.ts'
import { signal } from '#testing/processes.ts'
import { until } from '#testing/wait.ts'
import { useCluster } from '../system/rules-cluster.ts'

const skip = needsCluster
const bench = useCluster()

/** Returns everything that a client observes from one statement: the result or error, and the notices. */
const seen = async (client: pg.Client, query: string | pg.QueryConfig): Promise<readonly unknown[]> => {
  const notices: unknown[] = []
  const note = ({ message }: { message?: string | undefined }): void => void notices.push(message)
  client.on('notice', note)
  try {
    const { command, rows } = await client.query<Record<string, unknown>>(query)
    return [command, rows, notices]
  } catch (thrown) {
    const { where, position } = thrown as { where?: string; position?: string }
    return [fieldsOf(thrown), where, position, notices]
  } finally {
    client.off('notice', note)
  }
}

/** Each statement runs on both a plain server and a node. */
const statements: readonly (string | pg.QueryConfig)[] = [
  'create table parent (id int primary key, note text)',
  'create table child (id int primary key, p int references parent deferrable initially deferred)',
  `create procedure fill(n int, inout done int default 0) language plpgsql as $$
   begin
     for i in 1..n loop
       insert into parent values (i, 'x');
       if i % 2 = 0 then commit; else rollback; end if;
       raise notice 'at %', i;
       done := i;
     end loop;
   end $$`,
  'call fill(5)',
  { text: 'call fill($1::int + 4, $2)', values: [5, null] },
  { text: 'delete from parent where id = $1', values: [2] },
  { text: 'call fill($1::int, $2)', values: [3, null] },
  'select * from parent order by 1',
  // Prepare a call, then replace the procedure: with one that ends its transactions differently, and with one that does
  // not commit.
  'create procedure note(x int) language plpgsql as $$ begin insert into parent values (x); commit; end $$',
  { name: 'note', text: 'call note($1)', values: [30] },
  'create or replace procedure note(x int) language plpgsql as $$ begin insert into parent values (x); rollback; insert into parent values (x + 1); end $$',
  { name: 'note', text: 'call note($1)', values: [31] },
  'create or replace procedure note(x int) language plpgsql as $$ begin insert into parent values (x + 2); end $$',
  { name: 'note', text: 'call note($1)', values: [32] },
  'create or replace procedure note(x int) language plpgsql as $$ begin insert into parent values (x); commit; perform 1 / 0; end $$',
  { name: 'note', text: 'call note($1)', values: [36] },
  'drop procedure note(int)',
  { name: 'note', text: 'call note($1)', values: [37] },
  'select * from parent where id between 30 and 40 order by 1',
  'delete from parent where id between 30 and 40',
  'begin',
  'call fill(7)',
  'rollback',
  "call fill('x')",
  'call nobody()',
  // A deferred constraint, and a deferred trigger, fail the COMMIT.
  `create procedure orphan() language plpgsql as $$
   begin insert into parent values (50); commit;
     insert into child values (1, 51); commit; end $$`,
  'call orphan()',
  `create function refuse() returns trigger language plpgsql as $$ begin raise exception 'not %', new.id; end $$`,
  'create constraint trigger refuse after insert on child deferrable initially deferred for each row when (new.id > 10) execute function refuse()',
  'do $$ begin insert into child values (3, 50); commit; insert into child values (11, 50); commit; end $$',
  'select (select count(*) from parent) as parents, array(select id from child) as children',
  // Exception handling: a block with an EXCEPTION clause cannot commit, and a caught error has no lasting effect.
  `do $$ begin
     insert into parent values (60); commit;
     begin insert into parent values (60); exception when unique_violation then raise notice 'caught %', sqlerrm; end;
     commit;
     begin insert into parent values (61); commit; exception when others then raise notice 'caught %', sqlerrm; end;
     insert into parent values (62);
   end $$`,
  'create schema "Inner"',
  `create procedure "Inner".step(x int) language plpgsql as $$ begin insert into parent values (x); commit; insert into parent values (x + 1); end $$`,
  `create procedure steps(x int) language plpgsql as $$ begin call "Inner".step(x); rollback; call "Inner".step(x + 10); raise exception 'at last'; end $$`,
  'call steps(70)',
  'select id from parent where id >= 60 order by 1',
  // State that survives a COMMIT: loops over a query, settings and FOUND.
  `do $$ declare r record; begin
     for r in select id from parent order by id loop
       update parent set note = 'seen' where id = r.id;
       commit; set transaction isolation level repeatable read;
       if not found then raise notice 'lost'; end if;
     end loop;
     raise notice '% %', current_setting('transaction_isolation'), current_setting('transaction_read_only');
     commit;
     raise notice '%', current_setting('transaction_isolation');
   end $$`,
  'select count(*) from parent where note = $$seen$$',
  'do $$ begin commit; set transaction read only; commit and chain; insert into parent values (90); end $$',
  'do $$ declare lock int := 1; begin commit and chain; lock parent; lock := case when true then lock end; commit; end $$',
  'create table old as select generate_series(1, 25) as id',
  `do $$ declare n int; begin loop
     delete from old where id in (select id from old limit 10);
     commit;
     get diagnostics n = row_count;
     raise notice '% %', n, found;
     exit when n = 0;
   end loop; end $$`,
  `do $$ declare n int; found int := 7; begin
     execute 'select generate_series(1, 3)'; rollback and chain;
     get diagnostics n = row_count; raise notice '% %', n, found;
   end $$`,
  `do $$ declare n int; begin
     execute 'select generate_series(1, 3)'; commit; get diagnostics n = row_count; raise notice '% %', n, found;
     commit; set local work_mem = '7MB'; get diagnostics n = row_count; raise notice '%', n;
   end $$`,
  `do $$ begin commit; perform case when true then lock at time zone 'UTC' end from (select now() as lock) t; end $$`,
  ...[
    "transaction_isolation = 'serializable'",
    'local transaction isolation level repeatable read',
    "lock_timeout = '9s'; set transaction isolation level serializable",
  ].map(
    (mode) => `do $$ begin commit; set ${mode}; raise notice '%', current_setting('transaction_isolation'); end $$`,
  ),
  'do $$ begin commit; set local transaction_read_only = on; perform from parent; commit; end $$',
  ...['', 'commit;'].flatMap((first) => [
    `do $$ begin ${first} set local default_transaction_read_only = on; commit; delete from old; end $$`,
    'show default_transaction_read_only',
    `do $$ declare saved text; begin ${first} saved := current_setting('default_transaction_read_only');
       set default_transaction_read_only = on; commit; raise notice '% %', saved, current_setting('transaction_read_only');
       perform set_config('default_transaction_read_only', saved, false); commit; delete from old;
     end $$`,
    'show default_transaction_read_only',
  ]),
  'do $$ begin grant execute on procedure "Inner".step to public; commit; call "Inner".step(200); end $$',
  'do $$ begin commit and chain; perform 1/0; end $$',
  'do $$ begin\n  commit;\n  bogus;\nend $$',
  'do $$ begin commit; select * from nowhere; end $$',
  `do $$ begin execute 'create table made (a int)'; commit; execute 'insert into made values (1)'; commit; end $$`,
  'select * from made',
  'show default_transaction_read_only',
  'select pg_get_functiondef($$steps$$::regproc)',
]

test(
  'procedures that commit and roll back give the same results as on a plain server, and the same rows on every node',
  { skip },
  async () => {
    await using plain = await startPlainServer()
    const bare = new pg.Client(plain.url)
    await bare.connect()
    const node = await bench.on(2)
    try {
      for (const statement of statements) {
        const [expected, found] = [await seen(bare, statement), await seen(node, statement)]
        assert.deepEqual(found, expected, typeof statement === 'string' ? statement : statement.text)
      }
    } finally {
      await bare.end()
    }
    await assertAllEqual(bench.cluster())
  },
)

/** Sends the statements as one batch, and returns their tags or the error. With `flushes`, each waits for the previous result. */
const runBatch = (client: pg.Client, texts: readonly string[], flushes: boolean): Promise<string[]> =>
  new Promise((resolve) => {
    const wire = client.connection
    const results: string[] = []
    const send = (text: string | undefined): void => {
      if (text === undefined) return wire.sync()
      wire.parse({ name: '', text, types: [] }, false)
      wire.bind({}, false)
      if (flushes) wire.flush()
      wire.execute({}, false)
      if (flushes) wire.flush()
    }
    client.query({
      submit: () => (flushes ? send(texts[0]) : [...texts, undefined].forEach(send)),
      handleDataRow: () => undefined,
      handleEmptyQuery: () => results.push(''),
      handleCommandComplete({ text }: { text: string }) {
        results.push(text)
        if (flushes) send(texts[results.length])
      },
      handleError({ code }: { code: string }) {
        if (flushes) wire.sync()
        resolve([...results, code])
      },
      handleReadyForQuery: () => resolve(results),
    })
  })

test('a procedure’s last transaction ends with its batch, and a Flush returns its result', { skip }, async () => {
  await using plain = await startPlainServer()
  const bare = new pg.Client(plain.url)
  await bare.connect()
  const node = await bench.on(1)
  const call = 'call load_twice()'
  const batches = [
    ['create table loaded (what text)'],
    [`create function load(text) returns text language sql as 'insert into loaded values ($1) returning what'`],
    [
      `create procedure load_twice() language plpgsql as $$ begin perform load('early'); commit; perform load('late'); end $$`,
    ],
    [call],
    [call, 'select 1/0'],
    [call, "select load('next')"],
    ['do $$ begin if false then commit; end if; end $$', "select load('first')"],
    [call, call],
    [call, 'rollback', call, 'commit', call, 'vacuum loaded'],
    [call, 'begin', 'set constraints all immediate', 'commit'],
    ['do $$ begin commit; end $$', 'select 1'],
    ['do $$ begin rollback; create table loaded_too (); end $$', 'drop table loaded_too'],
    [`do $$ begin commit; execute 'declare c cursor with hold for select load(''held'')'; end $$`, 'select 1'],
    ['close c'],
    ['create index concurrently loaded_what on loaded (what)', "select load('indexed')", 'select 1/0'],
    ['drop index concurrently loaded_what', 'lock table loaded'],
    ['do $$ begin set default_transaction_read_only = on; commit; end $$'],
    ["select load('read-only')"],
    ['reset all'],
    ...['commit', 'commit and chain', 'rollback', 'commit; set transaction read write', 'commit; commit'].flatMap(
      (end) => [
        [`do $$ begin set default_transaction_read_only = on; ${end}; perform load('${end}'); end $$`],
        ['show default_transaction_read_only'],
        ['reset all'],
      ],
    ),
  ]
  const content = "select string_agg(what, ' ' order by what) as all from loaded"
  try {
    for (const flushes of [false, true]) {
      for (const batch of batches) {
        assert.deepEqual(await runBatch(node, batch, flushes), await runBatch(bare, batch, flushes), batch.join('; '))
        assert.deepEqual(await seen(node, content), await seen(bare, content), batch.join('; '))
      }
    }
  } finally {
    await bare.end()
  }
  await assertAllEqual(bench.cluster())
})

test('an empty statement does not start a transaction block in its batch', { skip }, async () => {
  const node = await bench.on(1)
  await node.query('create table after_empty (id int)')
  for (const [sql, result] of [
    ['do $$ begin insert into after_empty values (1); commit; insert into after_empty values (2); end $$', 'DO'],
    ['vacuum after_empty', 'VACUUM'],
    ['create index concurrently on after_empty (id)', 'CREATE INDEX'],
    ['lock table after_empty', '25P01'],
  ] as const)
    assert.deepEqual(await runBatch(node, ['', sql], false), ['', result])
  await assertAllEqual(bench.cluster())
})

test(
  'a prepared CALL in a transaction block runs the current code of a procedure that can commit',
  { skip },
  async () => {
    const [node, other] = [await bench.on(1), await bench.on(1)]
    const define = (version: number): string => `create or replace procedure fresh.version(inout n int)
    language plpgsql as $$ begin if n < 0 then commit; end if; n := ${version}; end $$`
    const call = async (name = ''): Promise<unknown> =>
      (await node.query<{ n: number }>({ name, text: 'call fresh.version($1)', values: [0] })).rows[0]?.n
    await other.query(`create schema fresh; ${define(1)}`)
    await node.query('begin isolation level repeatable read')
    assert.equal(await call('version'), 1, 'the first call in the schema')
    await node.query('commit')
    await other.query(define(2))
    await node.query('begin')
    assert.equal(await call('version'), 2, 'replaced since it was prepared')
    await node.query(define(3))
    assert.equal(await call(), 3, 'replaced in this transaction')
    await assert.rejects(call('version'), { code: '0A000' })
    await node.query('rollback')
    assert.equal(await call('version'), 2)
    const batch = ['begin', 'set transaction isolation level repeatable read', 'set local search_path = fresh']
    assert.deepEqual(await runBatch(node, [...batch, 'call version(0)', 'commit'], false), [
      'BEGIN',
      'SET',
      'SET',
      'CALL',
      'COMMIT',
    ])
  },
)

test('an overload in another language is certified like the procedure that commits', { skip }, async () => {
  const node = await bench.on(1)
  await node.query(`create table overloaded (what text);
    create procedure overload() language plpgsql as $$ begin commit; end $$;
    create procedure overload(a text, out b text) language sql as 'insert into overloaded values (a) returning what';
    create procedure overload(variadic a int[]) begin atomic insert into overloaded values (a::text); end`)
  assert.deepEqual((await node.query("call overload('x'::text, null)")).rows, [{ b: 'x' }])
  await node.query('call overload(1, 2, $1)', [3])
  assert.equal((await node.query('select from overloaded')).rowCount, 2)
  await assertAllEqual(bench.cluster())
})

test('code that the agent has not instrumented cannot end a transaction, or skip its capture', { skip }, async () => {
  const node = await bench.on(1)
  const code = 'begin rollback; insert into unlisted.log values (1); end'
  await node.query(`create schema unlisted; create table unlisted.log (id int);
    create procedure unlisted.restart() language plpgsql as '${code}'`)
  for (const [statements, sqlState] of [
    ['set local search_path = unlisted; call restart()', '2D000'],
    [`call ${node.database}.unlisted.restart()`, '2D000'],
    [`do E'${code}'`, '2D000'],
    ['insert into unlisted.log values (2); perform allwrite.end_procedure(token) from allwrite.procedure', '42501'],
  ])
    await assert.rejects(node.query(`do $$ begin ${statements}; commit; end $$`), { code: sqlState })
  await node.query(`do $$ declare n int; call varchar(9); begin
    call := ('x'); call := case when true then call else ('y') end;
    merge into unlisted.log using (select) s on true when matched then do nothing; commit; end $$`)
  assert.equal((await node.query('select from unlisted.log')).rowCount, 0)
  await assertAllEqual(bench.cluster())
})

test(
  'committing procedures on four nodes lose no increment, and a conflict before the first commit is retried transparently',
  { skip },
  async () => {
    await bench.setUp(
      'create table counter (id int primary key, value int not null)',
      'insert into counter select n, 0 from generate_series(1, 4) n',
    )
    const steps = 25
    const results = await Promise.all(
      [1, 2, 3, 4].map(async (number) => {
        const client = await bench.on(number)
        const mine = outcomeOf(
          client.query(
            `do $$ begin for i in 1..${steps} loop update counter set value = value + 1 where id = ${number}; commit; end loop; end $$`,
          ),
        )
        return mine
      }),
    )
    // Each node updates its own row, so there are no conflicts.
    assert.deepEqual(results, ['ok', 'ok', 'ok', 'ok'])
    assert.equal(await bench.everywhere('select sum(value) from counter'), String(4 * steps))
    // Now all nodes update one row. A procedure that has not committed anything yet is retried transparently.
    await Promise.all(
      [1, 2, 3, 4].map(async (number) => {
        const client = await bench.on(number)
        for (let done = 0; done < steps; done++)
          await client.query('do $$ begin update counter set value = value + 1 where id = 1; commit; end $$')
      }),
    )
    assert.equal(await bench.everywhere('select value from counter where id = 1'), String(5 * steps))
  },
)

test(
  'a change that cannot be replicated is rejected at its COMMIT, and a cancel ends the command',
  { skip },
  async () => {
    const client = await bench.on(4)
    await client.query('create table noted (n int primary key)')
    const refused = await errorOf(
      client.query(`do $$ begin insert into noted values (1); commit; create role unseen; commit; end $$`),
    )
    assert.equal(refused.code, '0A000')
    await client.query('create procedure commits() language plpgsql as $$ begin commit; end $$')
    await client.query('call commits()')
    const [copies] = (
      await client.query<{ schema: string }>(`select 'pg_allwrite_' || 'public'::regnamespace::oid as schema`)
    ).rows
    assert.equal(await outcomeOf(client.query(`drop procedure ${copies?.schema}.commits()`)), '0A000')
    assert.equal(
      await outcomeOf(client.query(`do $$ begin execute 'drop schema ${copies?.schema} cascade'; end $$`)),
      '0A000',
    )
    await client.query('drop procedure commits()')
    assert.equal(await bench.everywhere(`select count(*) from pg_roles where rolname = 'unseen'`), '0')
    await client.query(`set statement_timeout = '500ms'`)
    const outcome = await outcomeOf(
      client.query(`do $$ begin for i in 2..1000000 loop insert into noted values (i); commit; end loop; end $$`),
    )
    assert.equal(outcome, '57014')
    await client.query('reset statement_timeout')
    await assertAllEqual(bench.cluster())
    assert.notEqual(await bench.everywhere('select count(*) from noted'), '1')
  },
)

test(
  'if clients disconnect or an agent is killed during committing procedures, no commit exists on only one node',
  { skip },
  async () => {
    await bench.setUp('create table vanishing (client int, n int, primary key (client, n))')
    const cluster = bench.cluster()
    const commits = (client: number): string =>
      `do $$ begin for i in 1..1000000 loop insert into vanishing values (${client}, i); commit; end loop; end $$`
    const begin = async (number: number, id: number): Promise<pg.Client> => {
      const client = await cluster.connect(number)
      client.on('error', () => undefined)
      client.query(commits(id)).catch(() => undefined)
      const other = await bench.on(number)
      const runs = `select from vanishing where client = ${id} and n > ${id % 5}`
      await until('it commits', async () => (await other.query(runs)).rowCount !== 0)
      return client
    }
    for (let round = 0; round < 12; round += 3) {
      const clients = await Promise.all([1, 2, 3].map((number) => begin(number, round + number)))
      // Drop the connection without a Terminate message. The backend may be at any step of a commit.
      for (const client of clients)
        (client as unknown as { connection: { stream: Socket } }).connection.stream.destroy()
    }
    for (const id of [20, 21, 22, 23]) await begin(4, id)
    const { agentPid } = await processesOf(4)
    signal(agentPid, 'SIGKILL')
    await until('its end is seen', async () => (await cluster.status()).some(({ state }) => state !== 'serving'))
    await bench.serving()
    await assertAllEqual(cluster)
  },
)

test(
  'after kill -9 of the node running a committing procedure, the pooled client gets an error and all nodes have the same complete transactions',
  { skip },
  async () => {
    await bench.setUp('create table batch (n int, half int, primary key (n, half))')
    const cluster = bench.cluster()
    const client = new pg.Client(cluster.url)
    client.on('error', () => undefined)
    await client.connect()
    const running = errorOf(
      client.query(
        `do $$ begin for i in 1..1000000 loop insert into batch values (i, 1); insert into batch values (i, 2); commit; end loop; end $$`,
      ),
    )
    await until(
      'some of it is committed',
      async () => (await (await bench.on(1)).query('select from batch where n = 20 and half = 2')).rowCount === 1,
    )
    // Kill whichever node is running the procedure.
    const { agentPid, postgresPid } = await processesOf(await busyNode())
    for (const pid of [agentPid, postgresPid]) signal(pid, 'SIGKILL')
    const { code } = await running
    assert.equal(code, '08007')
    // The same session continues on another node.
    assert.equal((await client.query('select 1 as one')).rowCount, 1)
    await client.end()
    await bench.serving()
    await assertAllEqual(cluster)
    assert.equal(
      await bench.everywhere(
        'select count(*) from batch b where not exists (select from batch o where o.n = b.n and o.half <> b.half)',
      ),
      '0',
    )
  },
)

const busyNode = async (): Promise<number> => {
  const reader = await bench.on(1)
  const { rows } = await reader.query<{ node: string }>(
    `select node from allwrite.activity where query like '%insert into batch%' and pid <> pg_backend_pid() and state = 'active'`,
  )
  assert(rows[0], 'no node runs the procedure')
  return Number(rows[0].node.slice(1))
}

/** Returns the node's current PIDs, which change if the node has restarted since the cluster started. */
const processesOf = async (number: number): Promise<{ agentPid: number; postgresPid: number }> => {
  const node = (await bench.cluster().status()).find(({ id }) => id === `n${number}`)
  assert(node?.agentPid && node.postgresPid, `n${number} has no processes`)
  return { agentPid: node.agentPid, postgresPid: node.postgresPid }
}

test('a procedure that would commit uncaptured, or with a stale name or snapshot, is rejected', { skip }, async () => {
  const tenant = (name: string): string => `create schema ${name}; create table ${name}.t (n int);
    create procedure ${name}.add(n int) language plpgsql as 'begin insert into ${name}.t values (n); commit; end';`
  await bench.setUp(tenant('ta') + tenant('tb'))
  await withClient(bench.cluster().urlOf(1), async (client) => {
    const rejects = (query: string | pg.QueryConfig): Promise<void> =>
      assert.rejects(client.query(query), { code: '0A000' })
    const add = { name: 'add', text: 'call add($1)', values: [1] }
    await client.query('set search_path = ta')
    await client.query(add)
    for (const body of [
      'set local session_replication_role = replica; insert into t values (2); commit;',
      'commit; set session_replication_role = replica; insert into t values (3);',
      'set search_path = tb; call add(4);',
      "create or replace procedure add(n int) language plpgsql as 'begin commit; end'; call add(5);",
      'commit; set transaction isolation level repeatable read; lock table t; insert into t values (6);',
    ])
      await rejects(`do $$ begin ${body} end $$`)
    await client.query('set search_path = tb')
    await rejects(add)
    await client.query('set search_path = public')
    await assert.rejects(client.query(add), { code: '42883' })
    await client.query('set search_path = ta, tb')
    await client.query("do 'begin if false then call add(7); end if; end'")
    await client.query("create procedure tb.add(n text) language sql as 'select'")
    for (const sql of ["call add('8')", "do $$ begin call add('8'); end $$"]) await rejects(sql)
    await rejects('do $$ begin set transaction read only; commit; end $$')
    await client.query('set search_path = ta')
    await client.query(add)
  })
  await assertAllEqual(bench.cluster())
  assert.equal(await bench.everywhere('select array(table ta.t union all table tb.t)::text'), '{1,1}')
})

test('after DDL on a procedure that commits, calls and the catalog show none of its past', { skip }, async () => {
  const create = (name: string, type: string, note: string, options = ''): string =>
    `create procedure ${name}(n ${type}) language plpgsql ${options} as
     $$ begin insert into public.called values (n, '${note}'); commit; end $$`
  const prepared = (name: string, n: number): pg.QueryConfig => ({ name, text: `call ${name}($1)`, values: [n] })
  const steps = [
    'create schema here; create schema there; create table called (n int, note text)',
    'create role caller; grant usage on schema here, there to caller; grant all on called to caller',
    create('here.p', 'int', 'first'),
    prepared('here.p', 1),
    'alter procedure here.p rename to q',
    prepared('here.p', 2),
    create('here.p', 'bigint', 'second'),
    'call here.p(3)',
    prepared('here.p', 4),
    'alter procedure here.p set schema there',
    create('here.p', 'bigint', 'third'),
    'call here.p(5)',
    'call there.p(6)',
    'call here.q(7)',
    'set role caller',
    prepared('there.p', 8),
    'reset role',
    'revoke usage on schema there from caller',
    'set role caller',
    prepared('there.p', 9),
    'reset role',
    'alter procedure here.p owner to caller; revoke all on procedure here.p from public',
    create('here.p', 'text', 'definer', 'security definer').replace('(n, ', '(length(n), ').replace('commit;', ''),
    'alter procedure here.p(text) owner to caller',
    'set role caller',
    'call here.p(10)',
    "call here.p('a'::text)",
    'reset role',
    'reassign owned by caller to postgres',
    'drop owned by caller',
    'drop role caller',
    'select proname from pg_proc where proowner not in (select oid from pg_roles)',
    'alter procedure here.p(bigint) set schema public; alter procedure here.q set schema public',
    'drop procedure here.p; drop schema here',
    'call p(11)',
    'select * from called order by n, note',
  ]
  await using plain = await startPlainServer()
  const play = (url: string): Promise<unknown[]> =>
    withClient(url, async (client) => {
      const results: unknown[] = []
      for (const step of steps) {
        const result = await client.query(step).catch((thrown) => ({ rows: thrown.code }))
        results.push([step, result.rows])
      }
      return results
    })
  assert.deepEqual(await play(bench.cluster().urlOf(1)), await play(plain.url))
  await assertAllEqual(bench.cluster())
})

test(
  'a call during an uncommitted DROP PROCEDURE neither keeps that code alive nor blocks others',
  { skip },
  async () => {
    const define = (type: string, note: string): string =>
      `create or replace procedure deployed(n ${type}, inout note text = '') language plpgsql as
     $$ begin commit; note := '${note}'; end $$`
    const url = bench.cluster().urlOf(1)
    await withClient(url, (migrator) =>
      withClient(url, async (client) => {
        const call = async (): Promise<string> => (await client.query('call deployed(1)')).rows[0].note
        for (const type of ['bigint', 'int']) {
          await migrator.query(`drop procedure if exists deployed; ${define('int', 'old')}`)
          await migrator.query(`begin; drop procedure deployed; ${define(type, 'new')}`)
          assert.equal(await call(), 'old')
          await migrator.query('commit')
          assert.equal(await call(), 'new')
        }
        await migrator.query(define('int', 'newer'))
        await migrator.query('begin; drop procedure deployed')
        await assert.rejects(call(), { code: '55P03' })
        await migrator.query('rollback')
        assert.equal(await call(), 'newer')
      }),
    )
  },
)

test('concurrent sessions with other paths and roles share a procedure that calls others', { skip }, async () => {
  const step = (schema: string, end: string, note = schema): string =>
    `create or replace procedure ${schema}.step() language plpgsql as
     $$ begin insert into public.stepped values ('${note}'); ${end}; end $$;`
  await bench.setUp(`create table stepped (note text); create schema ua; create schema ub; create schema uc;
    ${step('ua', 'commit')} ${step('ub', 'commit')} ${step('uc', 'null')}
    create procedure mid() language plpgsql as 'begin call step(); end';
    create procedure job() language plpgsql as $$ begin
      commit; perform pg_advisory_xact_lock_shared(4711); if current_user <> 'visitor' then call mid(); end if;
    end $$;
    revoke all on procedure mid from public; create role visitor; grant usage on schema ua to visitor`)
  const url = bench.cluster().urlOf(1)
  await withClient(url, async (holder) => {
    await holder.query('select pg_advisory_lock(4711)')
    const calls: Promise<unknown>[] = []
    for (const setting of ['ua, public', 'ub, public', 'uc, public', 'ua, public; set role visitor']) {
      calls.push(
        withClient(url, (one) => one.query(`set search_path = ${setting}`).then(() => one.query('call job()'))),
      )
      const waiting = "select from pg_locks where locktype = 'advisory' and objid = 4711 and not granted"
      await until('the call waits', async () => (await holder.query(waiting)).rowCount === calls.length)
    }
    await holder.query('select pg_advisory_unlock(4711)')
    await Promise.all(calls)
    const prepared = { name: 'block', text: 'do $$ begin call ua.step(); end $$' }
    await holder.query(prepared)
    await holder.query(step('ua', 'commit', 'replaced'))
    await holder.query(prepared)
    const { rows } = await holder.query("select string_agg(note, ' ' order by note) as notes from stepped")
    assert.deepEqual(rows, [{ notes: 'replaced ua ua ub uc' }])
    const count = "select from pg_namespace where nspname ~ '^pg_allwrite_[0-9]+_'"
    assert.notEqual((await holder.query(count)).rowCount, 0)
    await holder.query('drop schema ua, ub, uc cascade')
    assert.equal((await holder.query(count)).rowCount, 0)
  })
  await assertAllEqual(bench.cluster())
})
