/** Scheduled jobs behave as with pg_cron, and each run starts on one node. */
import assert from 'node:assert/strict'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { needsCluster as skip, startCluster, type Cluster } from '#testing/cluster.ts'
import { waitForAllServing } from '#testing/convergence.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { signal } from '#testing/processes.ts'
import { condaForgeBinDir, libpqEnv, run } from '#testing/tools.ts'
import { until } from '#testing/wait.ts'
import { dumpOf } from './aws-peers.ts'

let cluster: Cluster

/** Returns the rows of the last statement, with `|` between their values. */
const sql = (text: string, url = cluster.url): Promise<string[]> =>
  withClient(url, async (client) => {
    const results = [await client.query<unknown[]>({ text, rowMode: 'array' })].flat()
    return results.at(-1)?.rows.map((row) => row.join('|')) ?? []
  })
const asClerk = (text: string): Promise<string[]> => sql(`set role clerk; ${text}`)
const holds = (condition: string, url = cluster.url): Promise<unknown> =>
  until(condition, async () => (await sql(`select ${condition}`, url))[0] === 'true', { everyMs: 200 })
const runsOf = (name: string): string =>
  `cron.job_run_details where jobid = (select jobid from cron.job where jobname = '${name}')`

/** Returns the status and the message of a job's first run. */
async function firstOutcomeOf(name: string): Promise<string | undefined> {
  await holds(`exists (select from ${runsOf(name)} and end_time is not null)`)
  return (await sql(`select status, return_message from ${runsOf(name)} order by runid limit 1`))[0]
}

async function removeJobs(): Promise<void> {
  await sql('delete from cron.job')
  await holds('not exists (select from allwrite.cron_state)')
}

before(async () => {
  if (skip) return
  cluster = await startCluster({ nodes: 2 })
  await sql(`create extension pg_cron; create role clerk login password 'secret'; grant usage on schema cron to clerk;
    grant create on schema public to clerk`)
  await sql('create database shop')
})
after(() => cluster?.[Symbol.asyncDispose]())

test('a role manages only its own jobs, and bad input gets pg_cron’s errors', { skip }, async () => {
  const [other] = await sql(`select cron.schedule('yearly', '@yearly', 'select 1')`)
  const [own] = await asClerk(`select cron.schedule('yearly', '@yearly', 'select 2')`)
  assert.deepEqual(await asClerk(`select cron.schedule('yearly', '0 0 $ 2 *', 'select 3')`), [own])
  assert.deepEqual(await asClerk('select jobid, schedule, command, database, username, active from cron.job'), [
    `${own}|0 0 $ 2 *|select 3|postgres|clerk|true`,
  ])
  await assert.rejects(asClerk(`select cron.alter_job(${own}, active => false)`), /permission denied/)
  await sql('grant execute on function cron.alter_job, cron.schedule_in_database to clerk')
  const direct = `allwrite_cron_call('cron.schedule(text, text)', '{"schedule": "@yearly", "command": "", "username": "postgres"}')`
  await asClerk(`select ${direct}`)
  assert.deepEqual(await sql(`select username from cron.job where command = ''`), ['clerk'])
  for (const [call, error] of [
    [`cron.schedule('61 * * * *', 'select')`, /invalid schedule: 61/],
    [`cron.schedule('@reboot', 'select')`, /is not supported/],
    [`cron.schedule('a', '@daily', null)`, /command can not be NULL/],
    [`cron.unschedule(${other})`, /permission denied for table job/],
    [`cron.unschedule('absent')`, /could not find valid entry for job 'absent'/],
    [`cron.alter_job(${other}, active => false)`, /does not exist or you don't own it/],
    [`cron.alter_job(${own})`, /no updates specified/],
    [`cron.alter_job(${own}, username => 'postgres')`, /must be superuser/],
    [`cron.schedule_in_database('a', '@daily', 'select', 'shop', 'postgres')`, /must be superuser/],
    [`cron.schedule_in_database('a', '@daily', 'select', 'absent')`, /database "absent" does not exist/],
  ] as const)
    await assert.rejects(asClerk(`select ${call}`), error, call)
  await assert.rejects(asClerk(`update cron.job set username = 'postgres'`), { code: '42501' })
  assert.deepEqual(await asClerk(`select cron.unschedule('yearly')`), ['true'])
  assert.deepEqual(await sql(`select jobid from cron.job where jobname = 'yearly'`), [other])
  const shop = cluster.url.replace(/\/postgres\b(?!.*@)/, '/shop')
  await assert.rejects(sql('create extension pg_cron', shop), /can only create extension in database postgres/)
  await removeJobs()
})

test('a job runs as its owner in an ordinary session, and its outcome is recorded', { skip }, async () => {
  await asClerk(`create table notes (note text);
    create procedure twice() language plpgsql as $$ begin
      insert into notes values ('first'); commit; insert into notes values ('second'); rollback; end $$`)
  await sql(`alter role clerk set app.region = 'north'; create role leaver login`)
  const jobs = {
    identity: [
      `insert into notes values (concat_ws(' ', session_user, current_setting('app.region')))`,
      /^succeeded\|INSERT 0 1$/,
    ],
    vacuum: ['vacuum analyze notes', /^succeeded\|VACUUM$/],
    call: ['call twice()', /^succeeded\|CALL$/],
    rows: [`select repeat('x', 100000) from generate_series(1, 3)`, /^succeeded\|3 rows$/],
    escape: [
      'reset session authorization; table pg_authid',
      /^failed\|ERROR: {2}permission denied for table pg_authid/,
    ],
    copy: ['copy notes from stdin', /^failed\|.*COPY not supported/],
    long: [`do $$ begin raise '%', repeat('é', 100000); end $$`, /^failed\|ERROR: {2}éé/],
  } as const
  const clerkVersion = `select xmin::text from pg_authid where rolname = 'clerk'`
  const clerk = await sql(clerkVersion)
  for (const [name, [command]] of Object.entries(jobs))
    await asClerk(`select cron.schedule('${name}', '2 seconds', $job$${command}$job$)`)
  await sql(`select cron.schedule_in_database('shop', '2 seconds', 'create table if not exists made ()', 'shop');
    select cron.schedule_in_database('orphan', '2 seconds', 'select', 'shop', 'leaver'); drop role leaver`)
  for (const [name, [, outcome]] of Object.entries(jobs)) assert.match((await firstOutcomeOf(name)) ?? '', outcome)
  assert.equal(await firstOutcomeOf('shop'), 'succeeded|CREATE TABLE')
  assert.equal(await firstOutcomeOf('orphan'), 'failed|role "leaver" does not exist')
  assert.deepEqual(await sql('select distinct note from notes order by 1', cluster.urlOf(2)), ['clerk north', 'first'])
  assert.deepEqual(await asClerk('select distinct username from cron.job_run_details'), ['clerk'])
  // The job's idle session must not block this.
  await sql('drop database shop')
  await holds(`exists (select from ${runsOf('shop')} and return_message like '%"shop" does not exist')`)
  await removeJobs()
  assert.deepEqual(await sql(clerkVersion), clerk)
})

test('a frequent job keeps its session, but no state of its previous run', { skip }, async () => {
  await sql(`create table seen (job text, tenant text);
    select cron.schedule('clean', '1 seconds', $$create temp table t (); set work_mem = '9MB'$$);
    select cron.schedule('custom', '1 seconds', $$insert into seen values ('custom', current_setting('app.tenant', true)); set app.tenant = 1$$)`)
  for (const name of ['clean', 'custom'])
    await holds(`(select count(*) >= 4 from ${runsOf(name)} and status = 'succeeded')`)
  assert.deepEqual(
    await sql(`select count(distinct job_pid) < count(*), bool_or(status = 'failed') from ${runsOf('clean')}`),
    ['true|false'],
  )
  assert.deepEqual(await sql('select count(tenant) from seen'), ['0'])
  await removeJobs()
})

test('runs of a job do not overlap, and unscheduling it cancels its run', { skip }, async () => {
  const [id] = await sql(`select cron.schedule('slow', '1 seconds', 'select pg_sleep(600)')`)
  await sql(`select cron.schedule('clock', '1 seconds', 'select')`)
  await holds(`(select count(*) >= 4 from ${runsOf('clock')})`)
  const running = `select status, a.application_name from cron.job_run_details left join pg_stat_activity a on a.pid = job_pid where jobid = ${id}`
  assert.deepEqual(await sql(running), ['running|pg_cron'])
  await removeJobs()
  assert.deepEqual(await sql(`select status, return_message from cron.job_run_details where jobid = ${id}`), [
    'failed|job canceled',
  ])
})

test('a dump restores with its jobs, which run once cron.launch_active_jobs is on', { skip }, async () => {
  const configure = async (text: string): Promise<void> => {
    writeFileSync(join(cluster.dir, 'postgresql.conf'), `cron.launch_active_jobs = ${text}\n`)
    await cluster.command(['reload'])
    for (const { url } of cluster.nodes) await holds(`current_setting('cron.launch_active_jobs') = '${text}'`, url)
  }
  await configure('off')
  await asClerk(`select cron.schedule('dumped', '1 seconds', 'select')`)
  const contents = 'select j::text from cron.job j union all select count(*)::text from cron.job_run_details'
  const dumped = await sql(contents)
  const dump = await dumpOf(cluster.urlOf(1))
  assert.doesNotMatch(dump, /allwrite/)
  await sql('drop extension pg_cron; drop table notes, seen; drop procedure twice')
  // This is how pg_dump writes pg_cron 1.4.
  const file = join(cluster.dir, 'dump.sql')
  writeFileSync(file, dump.replace('pg_cron WITH SCHEMA pg_catalog', 'pg_cron WITH SCHEMA public'))
  const restored = await run(join(condaForgeBinDir() ?? '', 'psql'), ['-Xq', '-v', 'ON_ERROR_STOP=1', '-f', file], {
    env: libpqEnv(cluster.url),
  })
  assert.equal(restored.code, 0, restored.stderr)
  assert.deepEqual(await sql(contents, cluster.urlOf(2)), dumped)
  await configure('on')
  assert.equal(await firstOutcomeOf('dumped'), 'succeeded|1 row')
  await asClerk(`select cron.schedule('@yearly', 'select')`)
  await removeJobs()
})

/** Starts a job that counts its runs and one that waits for a row, and returns the number of the node that runs them. */
async function startJobs(): Promise<number> {
  await sql(`drop table if exists ticks, gate, passed; create table ticks (); create table gate (); create table passed (pid int);
    select cron.schedule('tick', '1 seconds', 'insert into ticks default values');
    select cron.schedule('waiter', '1 seconds', $job$do $$ begin
      insert into passed values (allwrite.cluster_pid(allwrite.raw_pg_backend_pid()));
      while not exists (select from gate) loop perform pg_sleep(0.05); end loop; end $$ $job$)`)
  await holds(`exists (select from ${runsOf('waiter')}) and (select count(*) >= 2 from ticks)`)
  return Number(await sql(`select node from allwrite.cron_state join cron.job using (jobid) where jobname = 'waiter'`))
}

/** Lets the jobs continue, and checks that each recorded run has committed at most once, and the interrupted one not at all. */
async function assertContinued(survivor: string, revive: () => Promise<unknown>): Promise<void> {
  const [ticks] = await sql('select count(*) from ticks', survivor)
  await holds(
    `(select count(*) >= 2 from ${runsOf('waiter')}) and (select count(*) > ${ticks} + 2 from ticks)`,
    survivor,
  )
  await sql('insert into gate default values', survivor)
  await revive()
  await waitForAllServing(cluster)
  assert.equal(await firstOutcomeOf('waiter'), 'failed|server restarted')
  await sql('update cron.job set active = false')
  await holds('not exists (select from allwrite.cron_state)')
  assert.deepEqual(
    await sql(
      `select count(*) from passed where pid = (select job_pid from ${runsOf('waiter')} order by runid limit 1)`,
    ),
    ['0'],
  )
  const checks = `select (select count(*) from ticks) between count(*) filter (where status = 'succeeded') and count(*),
    count(*) <= extract(epoch from max(start_time) - (select min(start_time) from ${runsOf('tick')})) + 2,
    array_agg(runid order by start_time) = array_agg(runid order by runid) from ${runsOf('tick')}`
  assert.deepEqual(await sql(checks), ['true|true|true'])
  await removeJobs()
}

test('if a node is killed, another node continues the schedule, and repeats no run', { skip }, async () => {
  for (let round = 0; round < 2; round++) {
    const node = await startJobs()
    await cluster.command(['kill', `n${node}`])
    await assertContinued(cluster.urlOf(3 - node), () => cluster.command(['start', `n${node}`]))
  }
})

test('a run on a suspended node cannot commit after another node has taken the job over', { skip }, async () => {
  const node = await startJobs()
  const pid = (await cluster.status())[node - 1]?.agentPid ?? 0
  signal(pid, 'SIGSTOP')
  await assertContinued(cluster.urlOf(3 - node), async () => signal(pid, 'SIGCONT'))
  await assertAllEqual(cluster)
})
