/**
 * Runs the manual's commands exactly as printed, in the order in which a user would need them, on machines with the
 * host names and ports of the examples. src/testing/manual.test.ts checks that every command is covered.
 */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import {
  chmodSync,
  copyFileSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { delimiter, dirname, join } from 'node:path'
import { after, before, test } from 'node:test'
import { enterTestBed, createTestBed, needsTestBed, switchAddress } from '#testing/test-bed/network-namespaces.ts'
import type { Host } from '#testing/test-bed/network-namespaces.ts'
import { allwriteBin, needsCluster } from '#testing/cluster.ts'
import { needsEtcd, startEtcd } from '#testing/etcd.ts'
import { startPlainServer } from '#testing/plain-server.ts'
import { installS3, needsS3, startS3 } from '#testing/s3.ts'
import { openTerminal } from '#testing/terminal.ts'
import type { Running, Terminal } from '#testing/terminal.ts'
import { condaForgeBinDir, libpqEnv } from '#testing/tools.ts'
import { until, untilSucceeds } from '#testing/wait.ts'

const skip = needsCluster || needsEtcd || needsTestBed
if (skip === false && needsS3 === false) await installS3()
if (skip === false) enterTestBed()

const root = mkdtempSync(join(tmpdir(), 'allwrite-manual-'))
/** Maps placeholders in the manual to this test's values. */
const own = new Map([
  ['/mnt/backups', join(root, 'backups')],
  ['/var/lib/allwrite', join(root, 'db1', '.allwrite')],
])
const env = {
  PATH: [join(root, 'bin'), condaForgeBinDir(), process.env['PATH']].filter(Boolean).join(delimiter),
}
const terminalAt = (name: string, host?: Host): Terminal =>
  openTerminal({ folder: join(root, name), env, own, enter: host?.enter ?? [] })

/** The first machine is the test bed's switch namespace, and the others are its hosts. */
const { type, begin } = terminalAt('db1')
const others: Terminal[] = []

before(() => {
  if (skip !== false) return
  const { hosts } = createTestBed(2)
  chmodSync(root, 0o755) // the servers run as another user when we are root
  for (const name of ['bin', 'db1', 'db2', 'db3']) mkdirSync(join(root, name))
  symlinkSync(allwriteBin, join(root, 'bin', 'allwrite'))
  symlinkSync(dirname(allwriteBin), join(root, 'db1', 'bin'))
  others.push(...hosts.map((host) => terminalAt(`db${host.number + 1}`, host)))
  const names = [
    'localhost 127.0.0.1',
    'OLD 127.0.0.1',
    `db1.example.com ${switchAddress}`,
    ...hosts.map(({ number, address }) => `db${number + 1}.example.com ${address}`),
  ]
  writeFileSync(join(root, 'hosts'), names.map((line) => `${line.split(' ').toReversed().join(' ')}\n`).join(''))
  // Like the test bed's network, this mount is invisible outside the test.
  execFileSync('mount', ['--bind', join(root, 'hosts'), '/etc/hosts'])
})
after(() => rmSync(root, { recursive: true, force: true }))

const isUp = /each accepts reads and writes/
const urls = async (env?: Record<string, string>): Promise<{ readonly cluster: string }> =>
  JSON.parse(await type('allwrite status --json', env))
const login = async (env?: Record<string, string>): Promise<{ PGPASSWORD: string }> => {
  const { PGPASSWORD = '' } = libpqEnv((await urls(env)).cluster)
  return { PGPASSWORD }
}
/** Returns the SQL code block of a page that contains `text`. */
const sqlWith = (page: string, text: string): string => {
  const blocks = readFileSync(new URL(`../../../docs/${page}`, import.meta.url), 'utf8').matchAll(/```sql\n([^]*?)```/g)
  const found = [...blocks].map(([, sql]) => sql).find((sql) => sql?.includes(text))
  assert(found, `${page} has no SQL with ${text}`)
  return found
}

const options = { skip, timeout: 400_000 }
let up: Running

test(
  'README: a row written on one node is on all nodes, and the cluster keeps working when a node dies',
  options,
  async () => {
    up = await begin('bin/allwrite up', isUp)
    await type("bin/allwrite psql n1 -c 'create table accounts (id int primary key, balance int)'")
    await type("bin/allwrite psql n1 -c 'insert into accounts values (42, 100)'")
    await type('bin/allwrite kill n1')
    assert.match(await type("bin/allwrite psql n3 -c 'update accounts set balance = 50 where id = 42'"), /UPDATE 1/)
    await type('bin/allwrite start n1')
    assert.match(await type('bin/allwrite status'), /n1 +serving/)
  },
)

test('operate, monitor: each command behaves as documented', options, async () => {
  assert.match(await type('allwrite status'), /cluster up/)
  assert.match(await type('curl http://127.0.0.1:15435/metrics'), /allwrite_node_up\{node="n4"\} 1/)
  assert.match(await type('allwrite console'), /http:\/\/127\.0\.0\.1:15435\/console\/#\/login\?token=[\w-]{43}/)
  assert.match(await type("allwrite psql n2 -c 'select 1'"), /1 row/)
  assert.match(await type('allwrite write-node n2'), /n2 is the write node of "postgres"/)
  await type("allwrite psql -c 'create database shop'")
  await type('allwrite write-node n2 --database shop')
  assert.match(await type('allwrite write-node'), /n2 is the write node of "postgres", "shop"/)
  await type("allwrite psql -c 'drop database shop'")
  await type('allwrite drain n2')
  assert.match(await type('allwrite status'), /n2 +serving, draining/)
  await type('allwrite undrain n2')
  await type('allwrite pause')
  assert.match(await type('allwrite status'), /paused/)
  await type('allwrite resume')
  await type('allwrite stop n2')
  assert.match(await type('allwrite status'), /n2 +stopped/)
  await type('allwrite start n2')
  await type('allwrite kill n2')
  await type('allwrite start n2')
  await type('allwrite add --count 2')
  assert.match(await type('allwrite status'), /n6 +serving/)
  for (const node of ['n5', 'n6']) await type(`allwrite remove ${node} --for-good`)
  await type('allwrite remove n2 --for-good')
  assert.doesNotMatch(await type('allwrite status'), /n[256] /)
  writeFileSync(join(root, 'db1', '.allwrite', 'postgresql.conf'), 'log_min_duration_statement = 500ms\n')
  await type('allwrite reload')
  await type('allwrite restart --all')
  await type('allwrite cluster-version hold')
  assert.match(await type('allwrite upgrade'), /all processes on this machine run release[^]*held/)
  await type('allwrite cluster-version raise')
  assert.match(await type('allwrite status'), /cluster version \d+$/m)
  assert.match(await type("allwrite psql n3 -c 'show log_min_duration_statement'"), /500ms/)
  const pools = await type("psql -h 127.0.0.1 -p 15432 -U postgres pgbouncer -c 'SHOW POOLS'", await login())
  assert.match(pools, /cl_active/)
  assert.match(
    await type('allwrite logs --since "1 hour ago"'),
    /proxy INFO connection authorized .*database="pgbouncer"/,
  )
  await (await begin('allwrite logs --follow --json', /"database":"pgbouncer"/)).end()
  const proxy = 'allwrite proxy --port 25432 --reader-port 25433 --pinned-port 25434 --http-port 25435'
  const another = await begin(proxy, /25432/)
  const both = { ...(await login()), PGUSER: 'postgres', PGHOST: '127.0.0.1,127.0.0.1', PGPORT: '25432,15432' }
  assert.match(await type("psql -c 'select balance from accounts'", both), /50/)
  await another.end()
})

test('operate: a changed password breaks no tool', options, async () => {
  const first = await login()
  await type(`allwrite psql -c "alter role postgres password 'changed'"`)
  assert.equal(new URL((await urls()).cluster).password, '')
  const ask = "allwrite psql -c 'select 6 * 7 as answer'"
  await assert.rejects(type(ask, { PGPASSWORD: first.PGPASSWORD }), /password authentication failed/)
  assert.match(await type(ask, { PGPASSWORD: 'changed' }), /42/)
  const secret = join(root, 'db1', '.allwrite', 'secret')
  writeFileSync(secret, readFileSync(secret, 'utf8').replace(first.PGPASSWORD, 'changed'))
  assert.match(await type(ask), /42/)
  assert.equal(new URL((await urls()).cluster).password, 'changed')
})

test('migrate: a database is imported, its changes are streamed, and it is dumped', options, async () => {
  await using old = await startPlainServer()
  const { port } = new URL(old.url)
  const there = { PGHOST: 'OLD', PGPORT: port, PGUSER: 'postgres' }
  await type('createdb shop --template template0 --locale-provider icu --icu-locale en-US', there)
  await type('psql shop -c "create table goods as select id from generate_series(1, 1000) id"', there)
  await type('pg_dump -h OLD -U postgres -Fd -j 4 -f dump shop', there)
  const known = await login()
  await type('pg_restore -h 127.0.0.1 -p 15432 -U postgres -d postgres --create -j 4 dump', known)
  const here = { ...known, PGHOST: '127.0.0.1', PGPORT: '15432', PGUSER: 'postgres' }
  assert.match(await type("psql shop -c 'select count(*) from goods'", here), /1000/)
  assert.match(await type(`psql shop -Atc "select 'adams' < 'Baker'"`, here), /^t$/m)

  await type(`allwrite psql <<'END'\n${sqlWith('migrate.md', 'CREATE ROLE cdc')}\nEND`)
  const cdc = { PGPASSWORD: '…' }
  await type('pg_recvlogical -h 127.0.0.1 -p 15432 -U cdc -d postgres --slot feed --create-slot --plugin pgoutput', cdc)
  await type("allwrite psql n3 -c 'insert into accounts values (43, 100)'")
  const feed = await begin(
    'pg_recvlogical -h 127.0.0.1 -p 15432 -U cdc -d postgres --slot feed --start -o proto_version=1 -o publication_names=feed -f -',
    /accounts/,
    cdc,
  )
  await feed.end()

  rmSync(join(root, 'db1', 'dump'), { recursive: true })
  await type('pg_dump -h 127.0.0.1 -p 15432 -U postgres -Fd -j 4 -f dump postgres', known)
  await type("allwrite psql -c 'CREATE DATABASE restored'")
  await type('pg_restore -h 127.0.0.1 -p 15432 -U postgres -d restored -j 4 dump', known)
  assert.match(await type('pg_dumpall --roles-only', here), /CREATE ROLE cdc/)
})

test('backtrack: a wrong UPDATE is undone, and the history of a row shows its author', options, async () => {
  const kept = { ALLWRITE_DATA: 'kept', ALLWRITE_BASE_PORT: '25432' }
  const server = await begin('allwrite up --backtrack-window 24h', isUp, kept)
  await type("allwrite psql -c 'create table items as select id, 5 as price from generate_series(1, 50) id'", kept)
  await type("allwrite psql -c 'alter table items add primary key (id)'", kept)
  await type("allwrite psql -c 'update items set price = 0'", kept)
  const told = await type('allwrite history items 42', kept)
  assert.match(told, /postgres  update  price: 5 → 0/)
  // The cluster did not exist at these times.
  await assert.rejects(type("allwrite backtrack --to '5 min ago' --table items", kept), /the backtrack window was set/)
  await assert.rejects(type('allwrite clone --to then --at "10 minutes ago"', kept), /cannot clone that point in time/)
  own.set('4711', /position (\d+) .* update /.exec(told)?.[1] ?? '')
  assert.match(await type('allwrite transactions --table items --sort largest', kept), /items: 50 updated/)
  assert.match(await type('allwrite undo 4711', kept), /update \(id: 1\) {2}price: 0 → 5/)
  assert.match(await type('allwrite undo 4711 --yes', kept), /items: 50 updated/)
  await type("allwrite psql -c 'update items set price = 1'", kept)
  assert.match(await type('allwrite backtrack --before 4711 --table items --yes', kept), /items: 50 updated/)
  assert.match(await type("allwrite psql -c 'select sum(price) from items'", kept), /250/)
  await server.end()
})

test('backup: S3 destinations and encryption work', options, async () => {
  if (needsS3 === false) {
    await using s3 = await startS3()
    const follower = await begin('allwrite backup --to s3://backups/shop --follow', /following/, s3.env)
    await follower.end()
    await type('allwrite restore --from s3://backups/shop --to restored', s3.env)
    rmSync(join(root, 'db1', 'restored'), { recursive: true })
  }
  const plain = own.get('/mnt/backups') ?? ''
  own.set('/mnt/backups', `${plain}-encrypted`)
  await type('(umask 077; allwrite backup key > backup.key)')
  await type('allwrite backup --to /mnt/backups --key-file backup.key')
  assert.match(await type('allwrite backup list /mnt/backups --key-file backup.key'), /\d/)
  own.set('/mnt/backups', plain)
})

test('backup: a clone runs alongside its cluster and is deleted by removing its directory', options, async () => {
  await type('allwrite clone --to trial')
  const trial = await begin('allwrite up --data trial', isUp)
  assert.match(await type("allwrite psql --data trial -c 'select balance from accounts where id = 42'"), / 50\n/)
  await trial.end()
  await type('rm -r trial')
})

test('backup: a restore produces a working cluster', options, async () => {
  await type('allwrite backup --to /mnt/backups')
  const follower = await begin('allwrite backup --to /mnt/backups --follow', /follow|position/i)
  await type("allwrite psql -c 'update accounts set balance = 7 where id = 42'")
  await follower.end()
  await type('nice allwrite backup --to /mnt/backups --keep 7 --data /var/lib/allwrite')
  assert.match(await type('allwrite backup list /mnt/backups'), /\d/)
  await type('allwrite backup verify /mnt/backups')
  // The backups are more recent than this time.
  const early = type('allwrite clone --to then --from /mnt/backups --at "10 minutes ago"')
  await assert.rejects(early, /which transactions had committed/)
  await type('allwrite stop')
  await type('allwrite restore --from /mnt/backups --to restored')
  const restored = await begin('allwrite up --data restored', isUp)
  assert.match(await type("allwrite psql --data restored -c 'select balance from accounts where id = 42'"), / 7\n/)
  await restored.end()
})

test('backup: a cluster with a schedule backs itself up', options, async () => {
  own.set('/mnt/backups', join(root, 'scheduled-backups'))
  const scheduled = { ALLWRITE_DATA: 'scheduled', ALLWRITE_NODES: '1' }
  const server = await begin(
    'allwrite up --backup-to /mnt/backups --backup-every 1d',
    /backup: following the journal/,
    scheduled,
  )
  assert.match(await type('allwrite status', scheduled), /running on m1\nlast base backup: 2/)
  await server.end()
})

test('machines: machines join, one is removed, and the last survivor is recovered', options, async () => {
  up = await begin('allwrite up', isUp)
  const line = await type('allwrite token --address db1.example.com')
  const [token = ''] = /aw1\.\S+/.exec(line) ?? []
  own.set('aw1.…', token)
  const join = 'allwrite join db1.example.com:15441 --token aw1.… --listen 0.0.0.0'
  const machines = [
    await others[0]?.begin(join, isUp),
    await others[1]?.begin('allwrite join db1.example.com:15441 --token aw1.… --witness', isUp),
  ]
  const votes = async () => (await type('allwrite status')).match(/ yes /g)?.length
  await until('all have a vote', async () => (await votes()) === 3)
  const { cluster } = await urls()
  const anywhere = 'db1.example.com:15432,db2.example.com:15432,db3.example.com:15432'
  const url = cluster.replace(/@.*/, `@${anywhere}/postgres?connect_timeout=3`)
  // The first login on a new machine opens its database, which can outlast that timeout on a busy host.
  const select = (): Promise<string> => type(`psql '${url}' -c 'select balance from accounts where id = 42'`)
  assert.match(await untilSucceeds('the second machine answers', select), / 7\n/)
  await machines[0]?.end()
  await type('allwrite remove m2 --for-good')
  assert.doesNotMatch(await type('allwrite status'), /m2 /)
  await machines[1]?.end()
  await up.end()
  await assert.rejects(type('allwrite recover'), /has the journal up to position \d/)
  await type('allwrite recover --for-good')
  up = await begin('allwrite up', isUp)
  assert.match(await type("allwrite psql -c 'select balance from accounts where id = 42'"), / 7\n/)
  await up.end()
})

test('regions: a machine joins in a second region', options, async () => {
  const fresh = { ALLWRITE_DATA: 'regions' }
  const first = await begin('allwrite up --region us --listen 0.0.0.0', isUp, { ...fresh, ALLWRITE_NODES: '1' })
  const [token = ''] = /aw1\.\S+/.exec(await type('allwrite token --address db1.example.com', fresh)) ?? []
  own.set('aw1.…', token)
  const second = await others[0]?.begin(
    'allwrite join db1.example.com:15441 --token aw1.… --region eu --listen 0.0.0.0',
    isUp,
    fresh,
  )
  const { machines } = JSON.parse(await type('allwrite status --json', fresh))
  assert.deepEqual(
    machines.map(({ region }: { region: string }) => region),
    ['us', 'eu'],
  )
  await second?.end()
  await first.end()
})

test('install, security: custom PostgreSQL binaries, node counts and certificates work', options, async () => {
  own.set('/var/lib/allwrite', join(root, 'db1', 'three'))
  const three = await begin('allwrite up --data /var/lib/allwrite --nodes 3 --base-port 15432', isUp)
  await three.end()
  const quick = { ALLWRITE_DATA: 'quick' }
  const server = await begin('allwrite up --nodes 1 --fsync off', isUp, quick)
  own.set('DIR', condaForgeBinDir() ?? 'path')
  await type('allwrite restart --all --pg-bin DIR', quick)
  await server.end()
  own.set('/opt/postgresql/bin', condaForgeBinDir() ?? 'path')
  const withOwn = await begin('allwrite up --pg-bin /opt/postgresql/bin', isUp, quick)
  await withOwn.end()
  const service = await begin('allwrite node', isUp, quick)
  await service.end()
  const told = await begin('allwrite up --json', /"event":"ready"/, quick)
  await told.end()

  const request =
    'openssl req -x509 -newkey rsa:2048 -nodes -days 365 -subj /CN=db1.example.com -keyout server.key -out server.crt'
  await type(request)
  const encrypted = await begin('allwrite up --tls-cert server.crt --tls-key server.key', isUp, quick)
  const ask = "psql 'postgresql://postgres@db1.example.com:15432/postgres?sslmode=verify-full&sslrootcert=server.crt'"
  // Without --listen, the endpoint is reachable only from this machine.
  const here = { PGHOSTADDR: '127.0.0.1', ...(await login(quick)) }
  assert.match(await type(`${ask} -c 'select ssl from pg_stat_ssl where pid = pg_backend_pid()'`, here), /1 row/)
  await encrypted.end()
})

test('etcd: the journal of a cluster migrates to an external etcd', options, async () => {
  const here = { ALLWRITE_DATA: 'restored' }
  await using etcd = await startEtcd({ tls: true })
  const [members = '', tls] = etcd.url.replace('etcd://', '').split('?')
  own.set('10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379', members)
  for (const [name, file] of new URLSearchParams(tls))
    copyFileSync(file, join(root, 'db1', name === 'ca' ? 'ca.pem' : `allwrite.${name === 'key' ? 'key' : 'pem'}`))
  const moved = await begin(
    "allwrite up --journal 'etcd://10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379?ca=ca.pem&cert=allwrite.pem&key=allwrite.key'",
    isUp,
    here,
  )
  assert.match(await type("allwrite psql -c 'select balance from accounts where id = 42'", here), / 7\n/)
  await moved.end()
  const [ETCDCTL_ENDPOINTS = ''] = members.split(',')
  const files = { ETCDCTL_CACERT: 'ca.pem', ETCDCTL_CERT: 'allwrite.pem', ETCDCTL_KEY: 'allwrite.key' }
  await type('etcdctl defrag', { ETCDCTL_ENDPOINTS, ...files })
  await type('etcdctl alarm disarm', { ETCDCTL_ENDPOINTS, ...files })
})
