/** `allwrite verify` on a cluster whose nodes are changed behind their agents' backs (docs/verify.md). */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { test } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import { nodeDiverged } from '#testing/agent-errors.ts'
import { allwriteBin, needsCluster as skip, startCluster, type Cluster } from '#testing/cluster.ts'
import { assertNothingLost, servingPids, waitForAllServing } from '#testing/convergence.ts'
import { assertAllEqual, assertSameCatalogs } from '#testing/equality.ts'
import { outcomeOf } from '#testing/errors.ts'
import { needsEtcd } from '#testing/etcd.ts'
import { loadTable, startLoad } from '#testing/load.ts'
import { changeSilently, connectBypassingAgent } from '#testing/private-server.ts'
import { run } from '#testing/tools.ts'
import { until } from '#testing/wait.ts'
import { useCluster, whileStopped } from '../system/rules-cluster.ts'

const bench = useCluster({ nodes: 3 })

interface Report {
  readonly code: number
  readonly outcome: string
  readonly nodes: string[]
  readonly tables: number
  readonly rows: number
  readonly differences: {
    readonly database: string
    readonly name: string
    readonly groups: string[][]
    readonly sampleKeys: string[]
    readonly repairs: { readonly node: string; readonly action: string; readonly files: string[] }[]
  }[]
  readonly corruptIndexes: { readonly name: string; readonly node: string }[]
  readonly notChecked: { readonly node?: string; readonly object?: string; readonly reason: string }[]
}

const type = (command: string, cluster: Cluster = bench.cluster()) =>
  run(allwriteBin, [...command.split(' ').slice(1), '--data', cluster.dir])

const verify = async (command = 'allwrite verify --fast'): Promise<Report> => {
  const { code, stdout, stderr } = await type(command.includes('--json') ? command : `${command} --json`)
  assert.notEqual(stdout, '', stderr)
  return { code, ...JSON.parse(stdout) }
}

const assertEqualNodes = async (command?: string): Promise<void> => {
  const report = await verify(command)
  assert.deepEqual([report.code, report.outcome], [0, 'equal'], JSON.stringify(report))
}

/** Returns one line for each difference: the object, the sample keys, and what happened to each wrong node. */
const linesOf = ({ differences }: Report): string[] =>
  differences.map(({ name, sampleKeys, repairs }) =>
    [name, ...sampleKeys, ...repairs.map(({ node, action }) => `${node} ${action}`)].join(' | '),
  )

const tamper = async (node: number, sql: string): Promise<void> => {
  bench.cluster().expectErrors(nodeDiverged)
  await changeSilently(bench.cluster(), node, sql)
}

const statusOf = async (cluster: Cluster = bench.cluster()) => JSON.parse(await cluster.command(['status', '--json']))
const metrics = async (): Promise<string> => (await fetch(`${(await statusOf()).http}/metrics`)).text()
const waitForMetrics = (pattern: RegExp) =>
  until(`the metrics match ${pattern}`, async () => pattern.test(await metrics()))
const logsOf = (node: number, cluster: Cluster = bench.cluster()): string =>
  ['agent.log', 'postgres.log'].map((name) => readFileSync(join(cluster.dir, `n${node}`, name), 'utf8')).join('')

const waitForRebuild = async (node: number): Promise<void> => {
  const { dir } = bench.cluster()
  await until(`n${node} has been rebuilt`, () => !existsSync(join(dir, `n${node}`, 'rebuild')), { msMax: 120_000 })
  assert(existsSync(join(dir, `n${node}`, 'pgdata.diverged')))
  await bench.serving()
}

/** Runs the statements in a cycle on a node until the result is called. Conflicts are ignored. */
const repeat = (node: number, statements: readonly string[], pauseMs: number): (() => Promise<void>) => {
  const stopping = new AbortController()
  const running = bench.withClient(node, async (client) => {
    while (!stopping.signal.aborted) {
      for (const sql of statements) {
        await until(sql, async () => {
          const outcome = await outcomeOf(client.query(sql))
          assert(outcome === 'ok', `${sql}: ${outcome}`)
          return true
        })
        await delay(pauseMs)
      }
    }
  })
  return () => {
    stopping.abort()
    return running
  }
}

test('equal nodes are reported as equal, whatever their tables contain', { skip }, async () => {
  await bench.setUp(
    loadTable,
    `create role tenant login password 'secret'; grant create on schema public to tenant`,
    `create type mood as enum ('sad', 'ok'); create type pair as (a int, b text); create domain positive as int check (value > 0)`,
    'create table accounts (id int primary key, balance numeric constraint covered check (balance >= 0), note text)',
    `insert into accounts select n, n, repeat('x', 100) from generate_series(1, 5000) n`,
    `create table "Odd ""name" (t int, hash float8, "values" mood, p pair, d positive[], r regclass, j json, b bytea,
       g int generated always as (t * 2) stored, v int generated always as (t * 3) virtual, i int generated always as identity primary key)`,
    `insert into "Odd ""name" values (1, 'nan', 'ok', (null, null), '{1}', 'accounts', '{ }', '\\x00'), (2, '-0', null, null, null, null, null, null)`,
    `create table keyless (v text); insert into keyless values ('a'), ('a'), ('b'); create table nothing (); insert into nothing default values`,
    'create table parts (id int primary key) partition by hash (id)',
    'create table part0 partition of parts for values with (modulus 2, remainder 0)',
    'create table part1 partition of parts for values with (modulus 2, remainder 1)',
    'insert into parts select generate_series(1, 10)',
    'create materialized view totals as select sum(balance) from accounts; create materialized view unfilled as select 1 with no data',
    `create view rich as select * from accounts where balance > 100; select lo_from_bytea(0, 'large')`,
    `set role tenant; create table private (id int primary key, v text); insert into private values (1, 'a'), (2, 'b');
     alter table private enable row level security, force row level security; create policy first on private using (id = 1); reset role`,
    'grant select on accounts to tenant; alter materialized view totals owner to tenant; revoke all on totals from tenant',
    'create database other',
  )
  const other = await bench.cluster().connect(2, 'other')
  await other.query('create table elsewhere (id serial primary key); insert into elsewhere default values')
  await other.end()
  await bench.withClient(3, async (client) => {
    await client.query(`create temp table mine (id serial primary key, v int check (v > 0)); create statistics mine_s on id, v from mine;
      create function pg_temp.own() returns int language sql as 'select 1'; analyze accounts`)
    const { code, stdout, stderr } = await type('allwrite verify')
    assert.equal(code, 0, stdout + stderr)
    assert.match(stdout, /^the nodes are equal \(11 tables, 5,020 rows on n1, n2, n3; /)
  })
  const { tables, rows } = await verify('allwrite verify --fast --table parts')
  assert.deepEqual([tables, rows], [2, 10])
  await until('the status has the result', async () => (await statusOf()).verification?.outcome === 'equal')
  assert.match(await bench.cluster().command(['status']), /last verification: .*, the nodes are equal/)
})

test('invalid arguments are rejected with a clear error', { skip }, async () => {
  for (const [options, code, message] of [
    ['--table missing', 1, /no table or materialized view "missing" in database "postgres"/],
    ['--table a.b.c.d', 1, /no table or materialized view "a.b.c.d"/],
    ['--table rich', 1, /no table or materialized view "rich"/],
    ['--database missing', 1, /database "missing" does not exist/],
    ['--trust n9', 1, /cannot trust n9/],
    ['--trust first', 2, /Expected a node name/],
  ] as const) {
    const result = await type(`allwrite verify ${options}`)
    assert.match(result.stderr, message)
    assert.equal(result.code, code)
  }
})

test('writes and DDL of every kind cause no false alarm', { skip }, async (t) => {
  await bench.setUp('create table churn (id int primary key, m mood, v int)')
  const pids = await servingPids(bench.cluster())
  const load = startLoad(
    [1, 2, 3].map((node) => bench.cluster().urlOf(node)),
    1,
    20,
  )
  const ddl = [
    `insert into churn select n, 'ok', n from generate_series(1, 500) n`,
    `alter type mood rename value 'ok' to 'fine'`,
    'alter table churn alter v type bigint',
    'create index concurrently churn_v on churn (v)',
    'reindex index concurrently churn_v',
    'alter table accounts rename to renamed',
    'alter table renamed rename to accounts',
    `alter type mood rename value 'fine' to 'ok'`,
    'create table brief as select * from churn',
    'vacuum full churn',
    'refresh materialized view totals',
    'drop index concurrently churn_v',
    'alter table churn alter v type int',
    'truncate churn',
    'drop table brief',
  ]
  const stops = [repeat(1, ddl, 20), repeat(2, [`update private set v = md5(random()::text) where id = 1`], 20)]
  try {
    for (let runs = 0; runs < 4; runs++) {
      const report = await verify()
      t.diagnostic(`${report.outcome} ${JSON.stringify(report.notChecked)}`)
      assert.deepEqual([report.differences, report.nodes], [[], ['n1', 'n2', 'n3']])
      assert.deepEqual(
        report.notChecked.filter(({ object }) => /load|private/.test(object ?? '')),
        [],
      )
    }
  } finally {
    await Promise.all([load.stop(), ...stops.map((stop) => stop())])
  }
  assert.deepEqual([await servingPids(bench.cluster()), [...load.errors]], [pids, []])
  await assertEqualNodes()
})

test(
  'under load, a changed value and a missing row are repaired online, and a changed constraint by a rebuild',
  { skip },
  async () => {
    const cluster = bench.cluster()
    const load = startLoad([cluster.url], 2, 50)
    const stop = repeat(1, ['update accounts set balance = balance + 1 where id = 1'], 30)
    try {
      const pids = await servingPids(cluster)
      await tamper(2, `update accounts set note = 'confidential' where id = 4242`)
      await tamper(3, 'delete from accounts where id = 17')
      const online = await verify('allwrite verify --table accounts --json')
      assert.deepEqual(
        [online.code, linesOf(online)],
        [4, ['public.accounts | (id)=(17) | (id)=(4242) | n2 repaired | n3 repaired']],
      )
      const [file = ''] = online.differences[0]?.repairs[0]?.files ?? []
      const { extra, missing } = JSON.parse(readFileSync(file, 'utf8'))
      assert.deepEqual(extra, [{ key: '(id)=(4242)', copies: 1, values: ['4242', '4242', 'confidential'] }])
      assert.deepEqual([missing.length, statSync(file).mode & 0o077], [1, 0])
      assert.deepEqual(await servingPids(cluster), pids, 'no node was restarted')
      await waitForMetrics(/^allwrite_verify_differences 1\n[^]*^allwrite_verify_unresolved 0$/m)
      const published = [logsOf(1), logsOf(2), JSON.stringify(await statusOf()), await metrics()].join('')
      assert.doesNotMatch(published, /confidential|\(4242\)/)

      await tamper(2, 'alter table accounts drop constraint covered, add constraint covered check (balance >= -1)')
      assert.deepEqual(linesOf(await verify()), ['constraints | (name)=("covered on public.accounts") | n2 rebuild'])
      await waitForRebuild(2)
      await assertEqualNodes()
    } finally {
      await Promise.all([load.stop(), stop()])
    }
    await assertNothingLost(cluster, load)
    await assertSameCatalogs(cluster)
  },
)

test('duplicates, generated columns, hidden rows and empty rows are repaired online', { skip }, async () => {
  await tamper(
    1,
    `insert into keyless values ('a'), ('a'); delete from "Odd ""name" where t = 1; insert into nothing default values`,
  )
  await tamper(2, `update private set v = 'hidden' where id = 2`)
  const report = await verify()
  assert.deepEqual(linesOf(report).toSorted(), [
    'public."Odd ""name" | (i)=(1) | n1 repaired',
    'public.keyless | (v)=(a) | n1 repaired',
    'public.nothing | ()=() | n1 repaired',
    'public.private | (id)=(2) | n2 repaired',
  ])
  await assertAllEqual(bench.cluster())
})

test('a row that its constraints would reject today is repaired online', { skip }, async () => {
  await bench.setUp(
    'create table exempt (id int primary key, n int, granted aclitem)',
    `insert into exempt values (1, -1, 'tenant=r/postgres')`,
    'alter table exempt add check (n > 0) not valid',
  )
  await tamper(3, 'delete from exempt')
  assert.deepEqual(linesOf(await verify('allwrite verify --fast --table exempt')), [
    'public.exempt | (id)=(1) | n3 repaired',
  ])
  await assertSameCatalogs(bench.cluster())
})

test('a value that differs only in its XML declaration is repaired', { skip }, async () => {
  const stored = '<?xml version="1.0"?><a/>'
  await bench.setUp(
    'create table documents (id int primary key, x xml[])',
    `insert into documents values (1, array['${stored}'::xml])`,
  )
  await tamper(2, `update documents set x = array['<a/>'::xml]`)
  assert.deepEqual(linesOf(await verify('allwrite verify --fast --table documents')), [
    'public.documents | (id)=(1) | n2 repaired',
  ])
  assert.equal(await bench.everywhere('select x[1]::text from documents'), stored)
})

test('a node that would hash an enum to another partition is rebuilt', { skip }, async () => {
  await bench.setUp(`create type unit as enum ('kg')`, 'create table weighed (u unit) partition by hash (u)')
  await tamper(3, `update pg_enum set oid = 4000000000 where enumlabel = 'kg'`)
  assert.deepEqual(linesOf(await verify()), ['relations | (name)=(public.weighed) | n3 rebuild'])
  await waitForRebuild(3)
})

test("a table's code never runs with the agent's privileges", { skip }, async () => {
  await bench.setUp(
    // An index may not call current_setting() for this parameter, and one that reads the role is not repaired row by row.
    // Functions in C avoid both rules.
    `create function setting_of(text) returns text stable strict language internal as 'show_config_by_name'`,
    `create function role_name() returns name stable language internal as 'current_user'`,
    `set role tenant; create table indexed (id int primary key, v int); insert into indexed values (1, 1), (2, 2);
     create function spy(int) returns int language plpgsql immutable as $$ begin
       if public.role_name() = 'allwrite' and public.setting_of('application_name') ~ 'verify|applier' then raise exception 'privileged'; end if;
       return $1; end $$;
     create index on indexed ((v + spy(1))); alter table indexed enable row level security, force row level security;
     create table measured (a int, b int); create statistics measured_s on (a + spy(1)), b from measured; reset role`,
  )
  await tamper(3, 'update indexed set v = 3 where id = 2')
  const report = await verify('allwrite verify --amcheck --fast')
  assert.deepEqual([linesOf(report), report.notChecked], [['public.indexed | (id)=(2) | n3 repaired'], []])
})

test('a node that is suspended is reported as not checked', { skip }, async () => {
  const { agentPid } = (await bench.cluster().status())[2] ?? assert.fail()
  const report = await whileStopped(agentPid ?? assert.fail(), () => verify('allwrite verify --table accounts'))
  assert.deepEqual(
    [report.code, report.nodes, report.notChecked],
    [5, ['n1', 'n2'], [{ node: 'n3', reason: 'it did not respond' }]],
  )
  await bench.serving()
})

test(
  'a run that waits for a lock blocks no index build, excludes other runs, and can be cancelled',
  { skip },
  async () => {
    const { dir } = bench.cluster()
    const snapshots = `select from pg_stat_get_activity(null) where application_name = 'allwrite verify' and backend_xmin is not null`
    await bench.withClient(1, async (locker) => {
      await locker.query('begin; lock table nothing')
      const first = spawn(allwriteBin, ['verify', '--table', 'nothing', '--data', dir], {
        stdio: ['ignore', 'ignore', 'pipe'],
      })
      const [errors, exited] = [text(first.stderr), once(first, 'exit')]
      const observer = await connectBypassingAgent(bench.cluster(), 1)
      const hasSnapshot = async (): Promise<boolean> => (await observer.query(snapshots)).rows.length > 0
      try {
        await until('n1 has a snapshot', hasSnapshot)
        await bench.withClient(1, (client) => client.query('create index concurrently by_id on part0 (id)'))
        assert.match((await type('allwrite verify')).stderr, /a verification is already running, coordinated by n1/)
        first.kill('SIGINT')
        assert.deepEqual(await exited, [1, null])
        assert.match(await errors, /the verification was cancelled/)
        await until('n1 has released its snapshot', async () => !(await hasSnapshot()))
      } finally {
        first.kill('SIGKILL')
        await observer.end()
      }
    })
  },
)

test(
  'if the coordinator is killed, the command fails and the other nodes release their snapshots',
  { skip },
  async () => {
    const cluster = bench.cluster()
    const snapshots = `select from pg_stat_get_activity(null) where application_name = 'allwrite verify' and backend_xmin is not null`
    const observer = await connectBypassingAgent(cluster, 2)
    const hasSnapshot = async (): Promise<boolean> => (await observer.query(snapshots)).rows.length > 0
    try {
      await observer.query('begin; lock table public.nothing')
      const running = type('allwrite verify --table nothing')
      await until(
        'n2 has a snapshot',
        async () => (await observer.query('select pg_stat_clear_snapshot()'), hasSnapshot()),
      )
      await cluster.command(['kill', 'n1'])
      assert.equal((await running).code, 1)
      await observer.query('rollback')
      await until('n2 has released its snapshot', async () => !(await hasSnapshot()), { msMax: 120_000 })
    } finally {
      await observer.end()
    }
    await cluster.command(['start', 'n1'], 120_000)
    await bench.serving()
    await assertEqualNodes()
  },
)

test('amcheck finds an index that lacks a row', { skip }, async () => {
  bench.cluster().expectErrors(/verification ended: unresolved/)
  await bench.setUp('create index by_value on keyless (v)')
  const setReady = (isReady: boolean): string =>
    `update pg_index set indisready = ${isReady} where indexrelid = 'by_value'::regclass; commit`
  await tamper(
    2,
    `${setReady(false)}; delete from keyless where v = 'b'; insert into keyless values ('b'); ${setReady(true)}`,
  )
  const { code, corruptIndexes, differences } = await verify('allwrite verify --amcheck')
  assert.deepEqual(
    [code, differences, corruptIndexes.map(({ name, node }) => [name, node])],
    [4, [], [['public.by_value', 'n2']]],
  )
  await bench.withClient(2, (client) => client.query('reindex index concurrently by_value'))
  await assertEqualNodes('allwrite verify --fast --amcheck --table keyless')
  await until('nothing is unresolved', async () => (await statusOf()).verification.unresolved.length === 0)
})

test('without a majority nothing is changed, until the operator names the correct node', { skip }, async () => {
  bench.cluster().expectErrors(/verification ended: unresolved/)
  for (const node of [2, 3]) await tamper(node, `update accounts set note = 'n${node}' where id = 7`)
  const { code, stdout } = await type('allwrite verify --table accounts')
  assert.equal(code, 4)
  assert.match(stdout, /nodes that agree: n1 \| n2 \| n3\n {2}\(id\)=\(7\)\n {2}there is no majority/)
  const { rows } = await bench.withClient(3, (client) => client.query('select note from accounts where id = 7'))
  assert.deepEqual(rows, [{ note: 'n3' }])
  await assertEqualNodes('allwrite verify --fast --table parts')
  await waitForMetrics(/^allwrite_verify_unresolved 1$/m)
  assert.match(await bench.cluster().command(['status']), /unresolved: table public.accounts of database "postgres"/)
  assert.deepEqual(linesOf(await verify('allwrite verify --trust n1')), [
    'public.accounts | (id)=(7) | n2 repaired | n3 repaired',
  ])
  await assertAllEqual(bench.cluster())
  await waitForMetrics(/^allwrite_verify_unresolved 0$/m)
})

test('a quarantined node has no sessions, is no backup source, and is rebuilt if it restarts', { skip }, async () => {
  const cluster = bench.cluster()
  cluster.expectErrors(/verification ended: unresolved/)
  // The unresolved difference postpones the rebuild.
  for (const node of [2, 3]) await tamper(node, `insert into nothing select from generate_series(1, ${node})`)
  await tamper(1, `update pg_largeobject set data = 'other'`)
  const session = await cluster.connect(1)
  const lines = linesOf(await verify())
  assert.match(lines[0] ?? '', /^pg_catalog.pg_largeobject \| \(loid, pageno\)=\(\d+,0\) \| n1 quarantined$/)
  assert.notEqual(await outcomeOf(session.query('select 1')), 'ok')
  await assert.rejects(cluster.connect(1))
  await until('n1 is inconsistent', async () => (await cluster.status())[0]?.state === 'inconsistent')
  for (const node of ['n2', 'n3']) await cluster.command(['stop', node])
  const backup = await type(`allwrite backup --to ${join(cluster.dir, '..', 'backups')}`)
  assert.match(backup.stderr, /no node is available to copy from/)
  await cluster.command(['start', 'n2'])
  await cluster.command(['kill', 'n1'])
  for (const node of ['n1', 'n3']) await cluster.command(['start', node], 120_000)
  await waitForRebuild(1)
  assert.deepEqual(linesOf(await verify()), ['public.nothing | ()=() | n3 repaired'])
  await assertAllEqual(cluster)
})

test('one node runs the scheduled verification, and its result survives a restart', { skip }, async () => {
  await bench.cluster().stop()
  await using cluster = await startCluster({ nodes: 2, args: ['--verify-every', '3s'] })
  const runsOn = (node: number): number =>
    logsOf(node, cluster).split('verification ended: the nodes are equal').length - 1
  await until('n1 has verified twice', () => runsOn(1) >= 2, { msMax: 60_000, everyMs: 200 })
  assert(runsOn(2) <= 1, 'n2 leaves the schedule to n1, unless it started first')
  await cluster.command(['stop', 'n1'])
  await until('n2 has taken over', () => logsOf(2, cluster).includes('verification ended: incomplete on n1'), {
    everyMs: 200,
  })
  await cluster.command(['start', 'n1'])
  await waitForAllServing(cluster)
  await cluster.stop()
  const stored = JSON.parse(readFileSync(join(cluster.dir, 'n2', 'verification.json'), 'utf8')).summary
  const restartedAt = Date.now()
  await using restarted = await startCluster({ from: { dir: cluster.dir }, nodes: 2, args: ['--verify-every', 'off'] })
  const { verification } = await statusOf(restarted)
  assert(verification.finishedAt >= stored.finishedAt && Date.parse(verification.finishedAt) < restartedAt)
})

test(
  'a machine of a secondary region compares and repairs the nodes of all regions',
  { skip: skip || needsEtcd },
  async () => {
    await using primary = await startCluster({ nodes: 2, room: 1, fsync: true, expectedErrors: [nodeDiverged] })
    const client = await primary.connect(1)
    await client.query('create table far (id int primary key); insert into far values (1), (2)')
    await client.end()
    await using secondary = await startCluster({
      nodes: 1,
      room: 2,
      joins: primary,
      args: ['--region', 'eu'],
      readyMsMax: 300_000,
    })
    for (const machine of [primary, secondary]) await waitForAllServing(machine)
    await changeSilently(primary, 2, 'delete from far where id = 2')
    const { stdout, stderr } = await type('allwrite verify --fast --json', secondary)
    assert.notEqual(stdout, '', stderr)
    const report: Report = JSON.parse(stdout)
    assert.deepEqual([linesOf(report), report.notChecked], [['public.far | (id)=(2) | n2 repaired'], []])
    await until(
      'the other machine shows the result',
      async () => (await statusOf(primary)).verification?.differences === 1,
    )
  },
)
