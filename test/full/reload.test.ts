/** Reloading the configuration: by command, by SIGHUP and under systemd. No invalid file takes a node down. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { allwriteBin, needsCluster as skip, startCluster, type Cluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { freePorts } from '#testing/ports.ts'
import { processesOf, signal } from '#testing/processes.ts'
import { missing, run } from '#testing/tools.ts'
import { until } from '#testing/wait.ts'
import { withTempDirectory } from '../system/installed.ts'

let cluster: Cluster
before(async () => {
  if (skip === false) cluster = await startCluster({ nodes: 2 })
})
after(() => (skip === false ? cluster[Symbol.asyncDispose]() : undefined))

const configure = (text: string): void => writeFileSync(join(cluster.dir, 'postgresql.conf'), text)

const show = (node: number, name: string): Promise<unknown> =>
  withClient(
    cluster.urlOf(node),
    async (client) => (await client.query(`select current_setting('${name}') as value`)).rows[0].value,
  )

const untilSet = (name: string, value: string): Promise<unknown> =>
  until(`${name} is ${value}`, async () => (await show(1, name)) === value && (await show(2, name)) === value)

test('SIGHUP reloads the configuration, and the cluster keeps running', { skip }, async () => {
  configure('log_connections = on\nwork_mem = 5MB\n')
  signal(cluster.pid, 'SIGHUP')
  await untilSet('work_mem', '5MB')
  assert.match(await cluster.command(['status']), /n1 +serving/)
})

test('reload and restart reject a value that PostgreSQL rejects', { skip }, async () => {
  configure('work_mem = 6MB\nshared_buffers = 1gb\n')
  for (const command of [['reload'], ['restart', '--all']])
    await assert.rejects(cluster.command(command), /line 2: invalid value for parameter "shared_buffers"/)
  assert.notEqual(await show(1, 'work_mem'), '6MB')
  assert.match(await cluster.command('allwrite reload --list'.split(' ').slice(1)), /^ {2}wal_level$/m)
})

test('a node that starts while the file is invalid uses its last good settings', { skip }, async () => {
  configure('work_mem = 7MB\nmax_connections = 20\n')
  await cluster.command(['restart', 'n2'])
  cluster.expectErrors(/PostgreSQL does not start with postgresql.conf/)
  for (const text of ['shared_buffers = 1gb\n', 'not a setting\n']) {
    configure(text)
    await cluster.command(['kill', 'n2'])
    await cluster.command(['start', 'n2'])
    assert.equal(await show(2, 'work_mem'), '7MB')
  }
  assert.match(readFileSync(join(cluster.dir, 'n2', 'agent.log'), 'utf8'), /last successful start/)
})

test('max_connections limits client sessions, not the agent’s own connections', { skip }, async () => {
  configure('max_connections = 20\n')
  await cluster.command(['restart', 'n2'])
  const attempts = await Promise.allSettled(Array.from({ length: 25 }, () => cluster.connect(2)))
  const clients = attempts.flatMap((attempt) => (attempt.status === 'fulfilled' ? [attempt.value] : []))
  try {
    const codes = new Set(attempts.flatMap((attempt) => (attempt.status === 'rejected' ? [attempt.reason.code] : [])))
    assert.deepEqual([...codes], ['53300'])
    assert(clients.length >= 15 && clients.length <= 20, `${clients.length} sessions`)
    await clients[0]?.query('create table at_the_limit (id int primary key); insert into at_the_limit values (1)')
  } finally {
    await Promise.all(clients.map((client) => client.end()))
  }
})

test(
  'after a reload changes the time zone, an open session’s rows pass their constraints on all nodes',
  { skip },
  async () => {
    configure("timezone = 'UTC'\n")
    await cluster.command(['reload'])
    await untilSet('timezone', 'UTC')
    await withClient(cluster.urlOf(1), async (client) => {
      await client.query(`
      create function day_of(at timestamptz) returns date immutable language sql return at::date;
      create table events (id int primary key, at timestamptz, day date check (day = day_of(at)))`)
      const insert = (id: number, day: string) =>
        client.query(`insert into events values (${id}, '2030-01-01 20:00Z', '${day}')`)
      // The agent caches a session's settings after a few transactions.
      for (let id = 0; id < 10; id++) await insert(id, '2030-01-01')
      configure("timezone = 'Asia/Tokyo'\n")
      await cluster.command(['reload'])
      await untilSet('timezone', 'Asia/Tokyo')
      for (let id = 10; id < 20; id++) await insert(id, '2030-01-02')
    })
    await assertAllEqual(cluster)
    assert.deepEqual(
      cluster.changes.filter(({ state }) => state === 'inconsistent'),
      [],
    )
  },
)

test('statement_timeout applies to clients, not to replication', { skip }, async () => {
  configure('statement_timeout = 200ms\nidle_in_transaction_session_timeout = 10s\n')
  await cluster.command(['reload'])
  await untilSet('statement_timeout', '200ms')
  const seen = cluster.changes.length
  await withClient(cluster.urlOf(1), async (client) => {
    await assert.rejects(client.query('select pg_sleep(60)'), { code: '57014' })
    await client.query('set statement_timeout = 0')
    await client.query('create table large as select id, md5(id::text) from generate_series(1, 100000) id')
    await client.query('create index on large (md5)')
  })
  await withClient(cluster.urlOf(2), (client) =>
    client
      .query(`set statement_timeout = 0; set allwrite.consistency = 'cluster'`)
      .then(() => client.query('table large limit 1')),
  )
  assert.deepEqual(
    cluster.changes.slice(seen).filter(({ state }) => state === 'down' || state === 'inconsistent'),
    [],
  )
})

test('a password with special characters works in our URLs and stays out of /status', { skip }, async () => {
  configure('')
  const appPassword = 'p@ss/w#rd%41 tail'
  await withClient(cluster.urlOf(1), (client) =>
    client.query(`set statement_timeout = 0; alter role postgres password '${appPassword}'`),
  )
  await cluster.stop()
  const path = join(cluster.dir, 'secret')
  writeFileSync(path, JSON.stringify({ ...JSON.parse(readFileSync(path, 'utf8')), appPassword }))
  await cluster.restart()
  const status: { readonly cluster: string; readonly http: string } = JSON.parse(
    await cluster.command(['status', '--json']),
  )
  for (const url of [cluster.url, status.cluster]) await withClient(url, (client) => client.query('select'))
  assert.doesNotMatch(await (await fetch(`${status.http}/status`)).text(), /tail/)

  const headers = { 'content-type': 'application/json', origin: 'http://page.example' }
  const authorization = `Bearer ${readFileSync(join(cluster.dir, 'http-token'), 'utf8').trim()}`
  assert.equal((await fetch(`${status.http}/resume`, { method: 'POST', headers })).status, 403)
  assert.equal(
    (await fetch(`${status.http}/resume`, { method: 'POST', headers: { ...headers, authorization } })).status,
    200,
  )
  await cluster.stop()
})

test(
  '`up` notifies systemd once it serves, and stops cleanly when its terminal closes',
  { skip: skip || missing('script') || missing('systemd-notify') || missing('python3') },
  () =>
    withTempDirectory(async (folder) => {
      const [dir, notifySocket] = [join(folder, 'data'), join(folder, 'notify')]
      // Node cannot receive Unix datagrams.
      const receive = `import socket, sys
s = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM); s.bind(sys.argv[1]); print(s.recv(4096).decode())`
      const notified = run('python3', ['-c', receive, notifySocket], { msMax: 120_000 })
      await until('the socket exists', () => existsSync(notifySocket))
      const up = `exec ${allwriteBin} up --nodes 1 --fsync off --data ${dir} --base-port ${await freePorts(12)}`
      const terminal = spawn('script', ['-qc', up, '/dev/null'], {
        env: { ...process.env, NOTIFY_SOCKET: notifySocket },
        stdio: ['pipe', 'ignore', 'ignore'],
      })
      try {
        assert.match((await notified).stdout, /^READY=1$/m)
        assert.equal(JSON.parse((await run(allwriteBin, ['status', '--json', '--data', dir])).stdout).state, 'up')
        terminal.kill('SIGKILL')
        await once(terminal, 'exit')
        await until('the cluster has stopped', () => processesOf(dir).length === 0, { msMax: 60_000 })
        assert.match(readFileSync(join(dir, 'n1', 'postgres.log'), 'utf8'), /database system is shut down/)
      } finally {
        terminal.kill('SIGKILL')
        for (const { pid } of processesOf(dir)) signal(pid, 'SIGKILL')
      }
    }),
)
