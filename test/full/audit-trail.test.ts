/** Checks the audit trail on two machines: logins, the senders of statements, `allwrite logs` and `--log-to`. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createServer, type Socket } from 'node:net'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import { after, before, test } from 'node:test'
import type { Client } from 'pg'
import { withClient } from '#testing/client.ts'
import { connectTo } from '#testing/cluster-client.ts'
import { allwriteBin, needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { freePorts } from '#testing/ports.ts'
import { startProxy } from '#testing/proxy.ts'
import { until } from '#testing/wait.ts'

const skip = needsCluster
let first: Cluster
let second: Cluster
let admin: Client
let syslogPort: number

type Entry = Readonly<Record<string, string | number | undefined>> & { readonly time: string; readonly message: string }

const entries = async (): Promise<Entry[]> =>
  (await first.command(['logs', '--json']))
    .trimEnd()
    .split('\n')
    .map((line) => JSON.parse(line))
const as = (url: string, username: string, password = 'right'): string =>
  Object.assign(new URL(url), { username, password }).href
const portOf = (client: Client): number => (client.connection.stream as Socket).localPort ?? 0

async function configure(settings: Readonly<Record<string, string>>): Promise<void> {
  const path = join(first.dir, '..', 'postgresql.conf')
  writeFileSync(
    path,
    Object.entries(settings)
      .map(([name, value]) => `${name} = '${value}'\n`)
      .join(''),
  )
  await first.command(['config', 'apply', '--postgresql-conf', path])
  await until(
    'the node has the settings',
    async () => (await admin.query('show log_line_prefix')).rows[0].log_line_prefix === settings['log_line_prefix'],
  )
}

before(async () => {
  if (skip) return
  syslogPort = await freePorts(1)
  first = await startCluster({ nodes: 1, room: 1, fsync: true, args: ['--log-to', 'stdout'] })
  second = await startCluster({ nodes: 1, room: 1, joins: first, args: ['--log-to', `tcp://127.0.0.1:${syslogPort}`] })
  await first.command(['write-node', 'n1'])
  admin = await first.connect(1)
  await admin.query(
    `create role clerk login password 'right'; create table t (id int primary key, v text); grant all on t to clerk`,
  )
  await admin.query('insert into t select generate_series(0, 7)')
})
after(async () => {
  if (skip) return
  await using stopping = new AsyncDisposableStack()
  for (const cluster of [first, second]) stopping.use(cluster)
  await admin.end()
})

test('each login, failed login and logout is logged once with its address, on every endpoint', { skip }, async () => {
  await configure({ log_connections: 'all', log_disconnections: 'on', log_line_prefix: '%m ' })
  const places = [
    [first.url, 'm1 proxy cluster'],
    [second.pinnedUrl, 'm2 proxy pinned'],
    [second.urlOf(2), 'm2 n2/agent node'],
  ] as const
  for (const [url, place] of places) {
    const name = `app of ${place}`
    const named = `${url}?application_name=${encodeURIComponent(name)}`
    await assert.rejects(connectTo(as(named, 'clerk', 'wrong')), { code: '28P01' })
    const port = await withClient(as(named, 'clerk'), async (client) =>
      client.query('select').then(() => portOf(client)),
    )
    const found = await until('the logout is logged', async () => {
      const own = (await entries()).filter(({ application }) => application === name)
      return own.length >= 3 && own
    })
    assert.deepEqual(
      found.map((one) => [
        one.message,
        `${one['machine']} ${one['source']} ${one['endpoint']}`,
        one['user'],
        one['host'],
        one['port'] === port,
      ]),
      ['connection rejected', 'connection authorized', 'disconnection'].map((message, at) => [
        message,
        place,
        'clerk',
        '127.0.0.1',
        at > 0,
      ]),
    )
  }
  const all = await entries()
  assert.equal(
    all.filter((one) => /connection authorized/.test(one.message) && JSON.stringify(one).includes('clerk')).length,
    3,
  )
  assert.doesNotMatch(JSON.stringify(all), new RegExp(new URL(first.url).password))
})

/** Sends statements that name their sender from eight clients at once, and returns the lines of the server's log. */
async function writeTogether(url: string, tag: string): Promise<string[]> {
  const write = async (id: number): Promise<void> => {
    await withClient(`${as(url, 'clerk')}?application_name=app${id}`, async (client) => {
      const text = `update t set v = '${tag} app${id} ${portOf(client)}' where id = ${id}`
      for (let round = 0; round < 30; round++) await client.query(text)
    })
  }
  await Promise.all(Array.from({ length: 8 }, (_, id) => write(id)))
  return (await entries()).filter(({ source }) => source === 'n1/postgres').map(({ message }) => message)
}

test('a sampled statement is logged under the application that has sent it', { skip }, async () => {
  await configure({ log_min_duration_sample: '0', log_line_prefix: '%m <%a> ' })
  const lines = (await writeTogether(first.url, 'sampled')).filter((line) => line.includes("'sampled "))
  assert.ok(lines.length >= 240, `${lines.length} lines`)
  assert.deepEqual(
    lines.filter((line) => !/<(app\d)> .*'sampled \1 /.test(line)),
    [],
  )
})

test('with %h in the prefix, the log shows which client a shared backend serves', { skip }, async () => {
  await configure({ log_statement: 'mod', log_line_prefix: '%m [%p] %h ' })
  await using small = await startProxy(first, 'cluster', ['--pool', 'nodeConnectionsMax=3'])
  for (const [tag, url] of Object.entries({ pooled: small.url, direct: first.urlOf(1) })) {
    const clients = new Map<string, string>()
    let count = 0
    for (const line of await writeTogether(url, tag)) {
      const [, pid = '', client, sender] =
        new RegExp(`\\[(\\d+)\\] .*(?:client: host=127.0.0.1 port=(\\d+)|'${tag} app\\d (\\d+)')`).exec(line) ?? []
      if (client !== undefined) clients.set(pid, client)
      if (sender === undefined) continue
      assert.equal(clients.get(pid), sender, line)
      count++
    }
    assert.equal(count, 240)
  }
})

test('a command that the agent runs itself is logged with its sender, and without a password', { skip }, async () => {
  const port = await withClient(first.url, async (client) => {
    await client.query('create index concurrently on t (v)')
    await client.query(`create subscription feed connection 'password=hidden' publication p with (connect = false)`)
    return portOf(client)
  })
  assert.deepEqual(
    (await entries())
      .filter(({ message }) => message === 'statement')
      .map((one) => [one['user'], one['port'], one['statement']]),
    [
      ['postgres', port, 'create index concurrently on t (v)'],
      ['postgres', port, 'CREATE SUBSCRIPTION feed'],
    ],
  )
})

test('allwrite logs merges all machines in time order, and can follow them', { skip }, async () => {
  const all = (await entries()).filter(({ message }) => /^connection |^ready$/.test(message))
  assert.deepEqual(
    all.map(({ time }) => time),
    all.map(({ time }) => time).toSorted(),
  )
  assert.deepEqual(
    new Set(all.filter(({ source }) => source === 'supervisor').map(({ machine }) => machine)),
    new Set(['m1', 'm2']),
  )
  const follower = spawn(allwriteBin, ['logs', '--follow', '--since', new Date().toISOString(), '--data', first.dir], {
    stdio: ['ignore', 'pipe', 'inherit'],
  })
  try {
    const lines: string[] = []
    createInterface({ input: follower.stdout }).on(
      'line',
      (line) => line.includes('connection rejected') && lines.push(line),
    )
    for (const [at, url] of [second.url, first.url, second.url].entries()) {
      await assert.rejects(connectTo(as(url, `stranger${at}`)))
      await until('the follower prints the entry', () => lines.length > at)
    }
    assert.deepEqual(
      lines.map((line) => /^\S+Z (m\d) proxy INFO .*user="(\w+)"/.exec(line)?.slice(1).join()),
      ['m2,stranger0', 'm1,stranger1', 'm2,stranger2'],
    )
  } finally {
    follower.kill()
    await once(follower, 'close')
  }
})

test('a syslog server that was down receives the entries that it has missed', { skip }, async () => {
  await assert.rejects(connectTo(as(second.url, 'unnoticed')))
  assert.ok(
    (await entries()).some(({ machine, message }) => machine === 'm2' && message.startsWith('could not send the logs')),
  )
  const lines: string[] = []
  const server = createServer((input) => createInterface({ input }).on('line', (line) => lines.push(line))).listen(
    syslogPort,
    '127.0.0.1',
  )
  try {
    const line = await until('the entry arrives', () => lines.find((one) => one.includes('unnoticed')))
    assert.match(line, /^<134>1 .* allwrite .*\{"time":.*"machine":"m2","source":"proxy".*"host":"127.0.0.1"/)
  } finally {
    server.close()
  }
})

test('allwrite logs reports a machine that does not respond, and prints the rest', { skip }, async () => {
  await second.killEverything()
  await assert.rejects(first.command(['logs']), /the logs of m2 are missing/)
})
