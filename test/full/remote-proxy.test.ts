/** Remote proxies of one machine with two nodes, on loopback. The tests share the cluster and one proxy, and run in order. */
import assert from 'node:assert/strict'
import { execSync, spawn } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { chmodSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import type { Client } from 'pg'
import { sendCancel, withClient } from '#testing/client.ts'
import { connectTo } from '#testing/cluster-client.ts'
import { allwriteBin, needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { assertNothingLost } from '#testing/convergence.ts'
import { describeErrors, loadTable, startLoad } from '#testing/load.ts'
import { freePorts } from '#testing/ports.ts'
import { signal } from '#testing/processes.ts'
import { startProxy } from '#testing/proxy.ts'
import { createProxyArgs, startRemoteProxy, type TestProxy } from '#testing/remote-proxy.ts'
import { run } from '#testing/tools.ts'
import { until } from '#testing/wait.ts'
import { rdsAccessOf, rdsClient } from './rds-client.ts'

const options = { skip: needsCluster, timeout: 300_000 }
/** At full speed, the writers would take the CPU that a key rotation needs. */
const pauseMs = 20
let cluster: Cluster
let proxy: TestProxy
let args: string[]

/** Runs a command of the manual. */
const type = (line: string): Promise<string> => cluster.command(line.split(' ').slice(1))
const valueOf = async (client: Client, sql: string): Promise<unknown> =>
  (await client.query({ text: sql, rowMode: 'array' })).rows[0]?.[0]
const open = async (url: string): Promise<Client & AsyncDisposable> => {
  const client = await connectTo(url)
  return Object.assign(client, { [Symbol.asyncDispose]: () => client.end() })
}
const startReady = async (words: readonly string[]): Promise<TestProxy> => {
  const started = await startRemoteProxy(words)
  await started.waitFor().catch(async (thrown: unknown) => {
    await started[Symbol.asyncDispose]()
    throw thrown
  })
  return started
}

before(async () => {
  if (needsCluster !== false) return
  cluster = await startCluster({ nodes: 2 })
  args = await createProxyArgs(cluster, 'tier')
  proxy = await startRemoteProxy([...args, '--threads', '2'])
  await proxy.waitFor()
  await withClient(proxy.urlFor(cluster), (client) =>
    client.query(
      `${loadTable}; create table counter as select 1 as id, 0 as n; alter table counter add primary key (id)`,
    ),
  )
})
after(async () => {
  await proxy?.[Symbol.asyncDispose]()
  await cluster?.[Symbol.asyncDispose]()
})

test('a remote proxy serves all endpoints, appears in the status, and stores no key', options, async () => {
  const update = (offset: number) =>
    withClient(proxy.urlFor(cluster, offset), (client) => client.query('update counter set n = 0'))
  await assert.rejects(update(1), { code: '25006' })
  assert.equal((await update(2)).rowCount, 1)
  await until('the status lists it', async () =>
    / ready +0 +tier +- +127\.0\.0\.1 /.test(await type('allwrite status')),
  )
  assert.match((await proxy.get('/metrics')).text, /endpoint="cluster"/)
  const [own = ''] = readdirSync(proxy.dir).filter((name) => name.startsWith('allwrite-proxy-'))
  assert.deepEqual(readdirSync(join(proxy.dir, own)), ['n1', 'n2', 'pg_hba.conf'])
  assert(!readFileSync(join(cluster.dir, 'machines.json'), 'utf8').includes(args[3]!.slice(-64)))
})

test(
  'a client reads on one proxy what it has committed on another, also while the write node moves',
  options,
  async () => {
    await using other = await startReady(args)
    await using writer = await open(proxy.urlFor(cluster))
    const readers = await Promise.all([other.urlFor(cluster), other.urlFor(cluster, 1), cluster.url].map(open))
    for (const command of ['write-node n2', 'drain n2', 'undrain n2']) {
      const move = { isDone: false }
      const moving = cluster.command(command.split(' ')).finally(() => (move.isDone = true))
      while (!move.isDone) {
        const n = await valueOf(writer, 'update counter set n = n + 1 returning n')
        assert.deepEqual(await Promise.all(readers.map((one) => valueOf(one, 'select n from counter'))), [n, n, n])
      }
      await moving
    }
    await Promise.all(readers.map((one) => one.end()))
  },
)

test('a cancel request works on any remote proxy, but only with the right key', options, async () => {
  await using other = await startReady(args)
  await using client = await open(proxy.urlFor(cluster))
  await using observer = await open(proxy.urlFor(cluster))
  const isSleeping = async () =>
    (await valueOf(observer, `select count(*) = 1 from pg_stat_activity where wait_event = 'PgSleep'`)) === true
  for (const url of [proxy.urlFor(cluster), other.urlFor(cluster)]) {
    const cancelled = assert.rejects(client.query('select pg_sleep(100)'), { code: '57014' })
    await until('the statement runs', isSleeping)
    await sendCancel(url, client, 1)
    assert.equal(await isSleeping(), true)
    await sendCancel(url, client)
    await cancelled
  }
})

test('a cancel request passes between built-in, additional and remote proxies', options, async () => {
  await using first = await startProxy(cluster, 'cluster')
  await using second = await startProxy(cluster, 'cluster')
  await using observer = await open(cluster.url)
  const isSleeping = async () =>
    (await valueOf(observer, `select count(*) = 1 from pg_stat_activity where wait_event = 'PgSleep'`)) === true
  const urls = [cluster.url, first.url, second.url, proxy.urlFor(cluster)]
  for (const own of urls) {
    await using client = await open(own)
    for (const other of urls) {
      const cancelled = assert.rejects(client.query('select pg_sleep(100)'), { code: '57014' })
      await until('the statement runs', isSleeping)
      await sendCancel(other, client)
      await cancelled
    }
  }
})

test('remote and additional proxies follow the stored pg_hba.conf', options, async () => {
  await using additional = await startProxy(cluster, 'cluster')
  await withClient(cluster.url, (client) => client.query(`create role guest login password 'guest'`))
  const urls = [proxy.urlFor(cluster), additional.url].map(
    (url) => Object.assign(new URL(url), { username: 'guest', password: 'guest' }).href,
  )
  const logIn = async (): Promise<string> =>
    (await Promise.all(urls.map((url) => withClient(url, async () => 'accepted').catch(({ code }) => code)))).join()
  assert.equal(await logIn(), 'accepted,accepted')
  const path = join(proxy.dir, 'pg_hba.conf')
  writeFileSync(path, 'host all guest all reject\nhost all all all scram-sha-256\n')
  await cluster.command(['config', 'apply', '--hba', path])
  await until('the role is rejected', async () => (await logIn()) === '28000,28000')
})

test('remote and additional proxies follow the pool settings of the RDS API', options, async (context) => {
  await using additional = await startProxy(cluster, 'cluster')
  const { http, aws } = await rdsAccessOf(cluster)
  const rds = rdsClient(http, aws)
  context.after(() => rds.destroy())
  const group = { DBProxyName: 'allwrite', TargetGroupName: 'default' }
  await rds.modifyDBProxyTargetGroup({ ...group, ConnectionPoolConfig: { ConnectionBorrowTimeout: 200 } })
  const hasSetting = async (url: string): Promise<boolean> => {
    const admin = Object.assign(new URL(url), { pathname: '/pgbouncer' }).href
    const { rows } = await withClient(admin, (client) => client.query('show config'))
    return JSON.stringify(rows).includes('"ConnectionBorrowTimeout","value":"200"')
  }
  for (const url of [proxy.urlFor(cluster), additional.url]) await until('it has the setting', () => hasSetting(url))
  await using later = await startReady(args)
  assert(await hasSetting(later.urlFor(cluster)))
})

test('a stopping proxy fails readiness, lets transactions finish, and then ends their sessions', options, async () => {
  await using other = await startReady([...args, '--drain-timeout', '1h'])
  await using idle = await open(other.urlFor(cluster))
  await using busy = await open(other.urlFor(cluster))
  await busy.query('begin; update counter set n = -1')
  const ended = [idle, busy].map(async (client) => (await once(client, 'error'))[0].code)
  other.signal('SIGTERM')
  assert.equal(await ended[0], '57P01')
  assert.deepEqual([(await other.get('/readiness')).status, (await other.get('/liveness')).status], [503, 200])
  assert.equal((await busy.query('commit')).command, 'COMMIT')
  assert.deepEqual([await ended[1], await other.exited], ['57P01', 0])
  assert.deepEqual(
    readdirSync(other.dir).filter((name) => name.startsWith('allwrite-proxy-')),
    [],
  )
})

test('after the drain timeout, a proxy rolls back the remaining transactions and exits', options, async () => {
  await using other = await startReady([...args, '--drain-timeout', '1s'])
  await using client = await open(other.urlFor(cluster))
  await client.query('update counter set n = 5')
  await client.query('begin; update counter set n = -2')
  const failed = assert.rejects(client.query('select pg_sleep(200)'))
  other.signal('SIGTERM')
  assert.equal(await other.exited, 0)
  await failed
  assert.match(other.output, /ended 1 session that had not finished/)
  assert.equal(
    await withClient(cluster.url, async (one) => {
      await one.query(`set lock_timeout = '60s'`)
      return valueOf(one, 'select n from counter for update')
    }),
    5,
  )
})

test('a proxy that hangs loses its locks, does not block a move, and leaves the status', options, async () => {
  await using other = await startReady([...args, '--zone', 'frozen'])
  await using client = await open(other.urlFor(cluster))
  await client.query('create temp table pin (); select pg_advisory_lock(1)')
  await client.query('begin; update counter set n = -3')
  assert.match(await type('allwrite status'), /frozen/)
  other.signal('SIGSTOP')
  try {
    await withClient(cluster.url, (one) => one.query('update counter set n = 0; select pg_advisory_xact_lock(1)'))
    await cluster.command(['write-node', 'n2'])
    assert.doesNotMatch(await type('allwrite status'), /frozen/)
  } finally {
    other.signal('SIGCONT')
  }
  await assert.rejects(client.query('commit'))
  await other.waitFor()
})

test('revoking a token ends the sessions of its proxies, and no others', options, async () => {
  await using other = await startReady((await type('allwrite token --proxy shop')).trim().split(' ').slice(2))
  await assert.rejects(type('allwrite token --proxy shop'), /proxy token "shop" already exists/)
  await using revoked = await open(other.urlFor(cluster))
  await using kept = await open(proxy.urlFor(cluster))
  await revoked.query('select pg_advisory_lock(2)')
  await type('allwrite token --revoke shop')
  await kept.query('select pg_advisory_xact_lock(2)')
  await other.waitFor(/the token is revoked/)
  await assert.rejects(revoked.query('select 1'))
  await assert.rejects(type('allwrite token --revoke shop'), /does not exist/)
})

test('sessions and tokens survive a key rotation', options, async () => {
  const load = startLoad([proxy.urlFor(cluster)], 2, pauseMs)
  try {
    await cluster.command(['rotate'], 200_000)
  } finally {
    await load.stop()
  }
  assert.deepEqual([load.acknowledged.length > 0, describeErrors(load)], [true, 'none'])
  await assertNothingLost(cluster, load)
  await using other = await startReady(args)
  assert.equal(await withClient(other.urlFor(cluster), (client) => valueOf(client, 'select 1')), 1)
})

test('a pinned session survives without a supervisor for longer than the lease of its proxy', options, async () => {
  await using client = await open(proxy.urlFor(cluster))
  await client.query('create temp table kept as select 7 as n')
  signal(cluster.pid, 'SIGKILL')
  await client.query('select pg_sleep(13)')
  assert.equal((await proxy.get('/readiness')).status, 200)
  await cluster.restart()
  assert.equal(await valueOf(client, 'select n from kept'), 7)
})

test('a proxy waits for its cluster, and rereads its peer list', options, async () => {
  const [peers, token] = [join(proxy.dir, 'peers'), join(proxy.dir, 'token')]
  writeFileSync(peers, `127.0.0.1:${await freePorts(1)}`)
  writeFileSync(token, `${args[3]}\n`)
  await using other = await startRemoteProxy(['--peers-file', peers, '--token-file', token])
  await other.waitFor(/could not use any machine: .*ECONNREFUSED/)
  assert.equal((await other.get('/liveness')).status, 200)
  writeFileSync(peers, args[1]!)
  await other.waitFor()
})

test(
  'the peer secret, and the token that the manual derives from it, admit a proxy until they are revoked',
  options,
  async () => {
    const [secret, data, port] = [join(proxy.dir, 'secret'), join(proxy.dir, 'data'), await freePorts(12)]
    // If the test runs as root, PostgreSQL runs as another user.
    chmodSync(proxy.dir, 0o711)
    writeFileSync(secret, `${randomUUID()}\n`)
    const formula = `printf 'allwrite proxy %s' "$(cat secret)" | sha256sum | sed 's/^/awp1.peers./; s/ .*//'`
    const token = execSync(formula, { cwd: proxy.dir, encoding: 'utf8' }).trim()
    const peers = ['--peers', `127.0.0.1:${port + 9}`]
    await using first = await startRemoteProxy([...peers, '--secret-file', secret])
    await using second = await startRemoteProxy([...peers, '--token', token])
    const machine = spawn(
      allwriteBin,
      ['up', '--data', data, '--base-port', String(port), ...peers, '--secret-file', secret],
      { stdio: ['ignore', 'ignore', 'inherit'] },
    )
    const exited = once(machine, 'exit')
    try {
      const isUp = async () => (await fetch(`http://127.0.0.1:${port + 3}/readiness`)).ok
      await until('the machine is up', isUp, { msMax: 200_000, everyMs: 500 })
      for (const one of [first, second]) await one.waitFor()
      assert.equal((await run(allwriteBin, ['token', '--revoke', 'peers', '--data', data])).code, 0)
      for (const one of [first, second]) await one.waitFor(/the token is revoked/)
      writeFileSync(secret, randomUUID())
      await first.waitFor()
      assert.equal((await second.get('/readiness')).status, 503)
    } finally {
      machine.kill()
      await exited
    }
  },
)

test('wrong options are rejected at the start', options, async () => {
  const joinToken = (await type('allwrite token')).trim().split(' ').at(-1) ?? ''
  for (const [words, message] of [
    [args.with(3, joinToken), /This is a join token/],
    [args.slice(0, 2), /exactly one of --token, --token-file and --secret-file/],
    [args.slice(2), /--token requires --peers/],
    [[...args, '--no-pool'], /supports neither --no-pool/],
  ] as const)
    assert.match((await run(allwriteBin, ['proxy', ...words])).stderr, message)
})
