/** Access keys and IAM login, with tokens from the real signers, on nodes and through the pool. */
import assert from 'node:assert/strict'
import { createHash, createHmac } from 'node:crypto'
import { once } from 'node:events'
import { chmodSync, mkdtempSync, readFileSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { createServer, type IncomingMessage } from 'node:http'
import { request } from 'node:https'
import { availableParallelism, tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, before, mock, test } from 'node:test'
import { Signer } from '@aws-sdk/rds-signer'
import pg from 'pg'
import { awsCli, awsEnv, needsPackages, runAws, tlsArguments, type TestKey } from '#testing/aws-clients.ts'
import { withClient } from '#testing/client.ts'
import { allwriteBin, needsCluster as skip, startCluster, type Cluster } from '#testing/cluster.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { errorOf, outcomeOf } from '#testing/errors.ts'
import { condaForgeBinDir, libpqEnv, run } from '#testing/tools.ts'
import { until } from '#testing/wait.ts'

const root = mkdtempSync(join(tmpdir(), 'allwrite-iam-'))
chmodSync(root, 0o755)
let cluster: Cluster
let tlsArgs: readonly string[]
let admin: pg.Client
let status: { readonly reader: string; readonly http: string; readonly aws: TestKey & { readonly resourceId: string } }
let key: TestKey
/** Every secret and token that the tests have used. */
const secrets = new Set<string>()

/** The identities that the mock of STS knows, by access key ID. Their secret is `stsSecret`. */
const stsIdentities: Readonly<Record<string, string>> = {
  ASIALISTED: 'arn:aws:sts::111122223333:assumed-role/app/session',
  ASIAFOREIGN: 'arn:aws:sts::999999999999:assumed-role/app/session',
}
const stsSecret = 'dummy'
let stsUrl = ''
let stsRequests = 0

/** Checks a presigned request as STS does. It shares no code with the product. */
function stsIdentityOf({ url = '', headers }: IncomingMessage): string | undefined {
  const { searchParams, search } = new URL(url, stsUrl)
  const parameter = (name: string): string => searchParams.get(`X-Amz-${name}`) ?? ''
  const [id = '', ...scope] = parameter('Credential').split('/')
  const sha256 = (text: string): string => createHash('sha256').update(text).digest('hex')
  const query = search
    .slice(1)
    .split('&')
    .filter((pair) => !pair.startsWith('X-Amz-Signature='))
  const signed = parameter('SignedHeaders')
    .split(';')
    .map((name) => `${name}:${String(headers[name])}\n`)
  const canonical = ['GET', '/', query.toSorted().join('&'), signed.join(''), parameter('SignedHeaders'), sha256('')]
  const text = ['AWS4-HMAC-SHA256', parameter('Date'), scope.join('/'), sha256(canonical.join('\n'))].join('\n')
  const hmac = (secret: Buffer, part: string): Buffer => createHmac('sha256', secret).update(part).digest()
  const expected = [...scope, text].reduce(hmac, Buffer.from(`AWS4${stsSecret}`))
  return expected.toString('hex') === parameter('Signature') ? stsIdentities[id] : undefined
}

const sts = createServer((incoming, response) => {
  stsRequests++
  const arn = stsIdentityOf(incoming)
  if (arn === undefined) response.writeHead(403).end()
  else
    response.end(
      `<GetCallerIdentityResponse><GetCallerIdentityResult><Arn>${arn}</Arn></GetCallerIdentityResult></GetCallerIdentityResponse>`,
    )
})

const connectPolicy = (role: string): string => {
  const Resource = `arn:aws:rds-db:*:*:dbuser:${status.aws.resourceId}/${role}`
  return JSON.stringify({
    Version: '2012-10-17',
    Statement: [{ Effect: 'Allow', Action: ['rds-db:connect'], Resource }],
  })
}

async function createKey(name: string, role = '*'): Promise<TestKey> {
  const { rows } = await admin.query<TestKey>(
    'select access_key_id as "accessKeyId", secret_access_key as "secretAccessKey" from allwrite.create_access_key($1, $2)',
    [name, connectPolicy(role)],
  )
  assert(rows[0])
  secrets.add(rows[0].secretAccessKey)
  return rows[0]
}

async function tokenOf(username: string, credentials = key): Promise<string> {
  const signer = new Signer({ hostname: 'DB.example', port: 5432, region: 'us-east-1', username, credentials })
  const token = await signer.getAuthToken()
  secrets.add(/Signature=(\w+)/.exec(token)?.[1] ?? token)
  return token
}

async function connect(url: string, user: string, password: string, more: pg.ClientConfig = {}): Promise<pg.Client> {
  const { hostname: host, port } = new URL(url)
  const ssl = { rejectUnauthorized: false }
  const client = new pg.Client({ host, port: Number(port), database: 'postgres', user, password, ssl, ...more })
  client.on('error', () => undefined)
  await client.connect()
  return client
}

async function logIn(url: string, user: string, password: string, more?: pg.ClientConfig): Promise<void> {
  const client = await connect(url, user, password, more)
  try {
    assert.equal((await client.query('select session_user::text as name')).rows[0].name, user)
  } finally {
    await client.end()
  }
}

const everywhere = (): string[] => [cluster.urlOf(1), cluster.urlOf(2), cluster.url, status.reader, cluster.pinnedUrl]
const nodeAndPool = (): string[] => [cluster.urlOf(2), cluster.url]

before(async () => {
  if (skip !== false) return
  await once(sts.listen(0, '127.0.0.1'), 'listening')
  const address = sts.address()
  assert(typeof address === 'object' && address !== null)
  stsUrl = `http://127.0.0.1:${address.port}`
  // The cluster inherits these variables.
  Object.assign(process.env, awsEnv(stsUrl))
  tlsArgs = await tlsArguments(root)
  cluster = await startCluster({ nodes: 2, args: tlsArgs })
  status = JSON.parse(await cluster.command(['status', '--json']))
  secrets.add(status.aws.secretAccessKey)
  admin = await cluster.connect(1)
  key = await createKey('everyone')
})
after(async () => {
  rmSync(root, { recursive: true, force: true })
  if (skip !== false) return
  sts.close().closeAllConnections()
  await admin.end()
  await cluster[Symbol.asyncDispose]()
})

test('a role’s first token logins succeed concurrently on all nodes and endpoints', { skip }, async () => {
  for (const user of ['first1', 'first2', 'First Rôle']) {
    await admin.query(`create role "${user}" login; grant rds_iam to "${user}"`)
    const token = await tokenOf(user)
    await Promise.all([...everywhere(), ...everywhere()].map((url) => logIn(url, user, token)))
    assert.equal(
      (await admin.query('select rolpassword from pg_authid where rolname = $1', [user])).rows[0].rolpassword,
      null,
    )
  }
})

test(
  'the AWS CLI’s token logs in with a key from the command line, also if it is signed for port 443',
  { skip: skip || needsPackages(awsCli) },
  async () => {
    await admin.query('create role app login; grant rds_iam to app')
    await admin.query('create database shop')
    writeFileSync(join(root, 'policy.json'), connectPolicy('app'))
    const typed = async (line: string, env = {}): Promise<string> => {
      const result = await run(allwriteBin, [...line.split(' ').slice(1), '--data', cluster.dir], { cwd: root, env })
      assert.equal(result.code, 0, result.stderr)
      return result.stdout
    }
    const printed = await typed('allwrite key create app --policy policy.json')
    const [, accessKeyId = '', secretAccessKey = ''] =
      /^AWS_ACCESS_KEY_ID=(.+)\nAWS_SECRET_ACCESS_KEY=(.+)\n$/.exec(printed) ?? []
    secrets.add(secretAccessKey)
    const { stdout } = await runAws(
      'aws rds generate-db-auth-token --hostname DB.example --port 443 --username app',
      awsEnv(status.http, { accessKeyId, secretAccessKey }),
    )
    for (const url of nodeAndPool()) await logIn(url, 'app', stdout, { database: 'shop' })

    const listed = await typed('allwrite key list')
    assert.match(listed, /^access key +created +name\n/)
    assert(listed.includes(accessKeyId) && !listed.includes(secretAccessKey))
    await typed('allwrite key drop app')
    assert.equal(await outcomeOf(logIn(cluster.url, 'app', stdout)), '28P01')

    const imported = { accessKeyId: 'AKIADUMMY', secretAccessKey: `dummy/${'+'.repeat(100)}` }
    secrets.add(imported.secretAccessKey)
    await typed('allwrite key create legacy --policy policy.json --import', awsEnv(status.http, imported))
    await logIn(cluster.url, 'app', await tokenOf('app', imported))
  },
)

test('expired, altered and foreign tokens, and dropped keys, are rejected with one message', { skip }, async () => {
  await admin.query(`create role ann login password 'secret' in role rds_iam`)
  const dropped = await createKey('dropped')
  const droppedToken = await tokenOf('ann', dropped)
  const survivor = await connect(cluster.url, 'ann', droppedToken)
  await admin.query('select allwrite.drop_access_key($1)', [dropped.accessKeyId])
  mock.timers.enable({ apis: ['Date'], now: Date.now() - 16 * 60_000 })
  const expired = await tokenOf('ann').finally(() => mock.timers.reset())
  const good = await tokenOf('ann')
  const tokens = {
    droppedToken,
    expired,
    altered: good.replace('5432', '5433'),
    otherRole: await tokenOf('first1'),
    otherSecret: await tokenOf('ann', { ...key, secretAccessKey: 'the secret of another cluster' }),
    otherPolicy: await tokenOf('ann', await createKey('narrow', 'first1')),
    rootKey: await tokenOf('ann', status.aws),
    password: 'secret',
    sts: 'k8s-aws-v1.AAAA',
    tooLong: good + 'x'.repeat(20_000),
  }
  for (const url of nodeAndPool())
    for (const [name, token] of Object.entries(tokens)) {
      const { code, message, detail, hint } = await errorOf(logIn(url, 'ann', token))
      assert.deepEqual(
        [code, message, detail, hint],
        ['28P01', 'PAM authentication failed for user "ann"', '', ''],
        name,
      )
      await logIn(url, 'ann', good)
    }
  await survivor.query('create temp table outlives_its_key ()')
  await survivor.end()
  assert.match(readFileSync(join(cluster.dir, 'n2', 'agent.log'), 'utf8'), /the signature has expired/)
  assert.match(readFileSync(join(cluster.dir, 'proxy.log'), 'utf8'), /the signature has expired/)
})

test(
  'a token is never requested without TLS, and opens only members of rds_iam that may log in',
  { skip },
  async () => {
    await admin.query(`create role plain login password 'secret'; create role locked nologin in role rds_iam;
    create role outdated login valid until '2001-01-01' in role rds_iam`)
    for (const url of nodeAndPool()) {
      assert.equal(await outcomeOf(logIn(url, 'ann', await tokenOf('ann'), { ssl: false })), '28000')
      assert.equal(await outcomeOf(logIn(url, 'locked', await tokenOf('locked'))), '28000')
      for (const user of ['plain', 'postgres', 'outdated', 'missing'])
        assert.equal(await outcomeOf(logIn(url, user, await tokenOf(user))), '28P01', user)
    }
  },
)

test(
  'an AWS identity logs in through STS only if aws.json allows it',
  { skip: skip || needsPackages(awsCli) },
  async () => {
    await admin.query('create role sso login in role rds_iam; create role sso2 login in role rds_iam')
    const stsToken = async (accessKeyId: string, audience: string, secretAccessKey = stsSecret): Promise<string> => {
      const { stdout, stderr, code } = await runAws(
        'aws eks get-token --cluster-name "$RESOURCE_ID/$ROLE" --query status.token --output text',
        { ...awsEnv(stsUrl, { accessKeyId, secretAccessKey }), RESOURCE_ID: status.aws.resourceId, ROLE: audience },
      )
      assert.equal(code, 0, stderr)
      secrets.add(stdout.trim())
      return stdout
    }
    const good = await stsToken('ASIALISTED', 'sso')
    for (const url of nodeAndPool()) assert.equal(await outcomeOf(logIn(url, 'sso', good)), '28P01')
    assert.equal(stsRequests, 0, 'without aws.json, the cluster contacts no service')

    const configure = async (identities: object): Promise<void> => {
      writeFileSync(join(cluster.dir, 'aws.json'), JSON.stringify({ identities }))
      await cluster.command(['reload'])
    }
    await configure({ 'arn:aws:iam::111122223333:role/app': JSON.parse(connectPolicy('sso*')) })
    for (const url of nodeAndPool())
      await until('the identity logs in', () => logIn(url, 'sso', good).then(() => true), { everyMs: 200 })
    const threads = Number(process.env['ALLWRITE_THREADS'] ?? availableParallelism())
    for (const url of nodeAndPool()) {
      const confirmed: number = stsRequests
      for (let logins = 0; logins <= threads; logins++) await logIn(url, 'sso', good)
      assert(stsRequests - confirmed < threads, 'each thread asks STS about a token at most once')
    }

    const rejected = [
      ['sso2', good],
      ['sso', await stsToken('ASIAFOREIGN', 'sso')],
      ['sso', await stsToken('ASIALISTED', 'sso', 'another secret')],
    ] as const
    for (const url of nodeAndPool())
      for (const [user, token] of rejected)
        assert.equal((await errorOf(logIn(url, user, token))).message, `PAM authentication failed for user "${user}"`)

    await configure({})
    for (const url of nodeAndPool())
      await until('the identity is rejected', async () => (await outcomeOf(logIn(url, 'sso', good))) === '28P01')
  },
)

test('with the default sslmode of libpq, the last hint points to the rejected token', { skip }, async () => {
  for (const url of nodeAndPool()) {
    const env = { ...libpqEnv(url), PGUSER: 'ann', PGPASSWORD: 'not a token', PGSSLMODE: 'prefer' }
    const { stderr } = await run('psql', ['-X', '-c', 'select'], { env })
    assert.match(stderr, /PAM authentication failed for user "ann".*HINT: .*the token was rejected/s)
    assert.doesNotMatch(stderr, /--tls-cert/)
  }
})

test('rds_iam cannot be dropped or renamed', { skip }, async () => {
  for (const sql of [
    'drop role if exists missing, rds_iam',
    'alter role rds_iam rename to other',
    'do $$ begin drop role rds_iam; end $$',
  ])
    assert.equal(await outcomeOf(admin.query(sql)), '0A000', sql)
})

test('a role gets its password back when it leaves rds_iam, also after a rename', { skip }, async () => {
  await admin.query(`create role bob login password 'before' in role rds_iam`)
  await logIn(cluster.url, 'bob', await tokenOf('bob'))
  await admin.query('alter role bob rename to rob')
  await logIn(cluster.url, 'rob', await tokenOf('rob'))
  await admin.query('revoke rds_iam from rob')
  for (const url of nodeAndPool()) {
    await logIn(url, 'rob', 'before')
    assert.equal(await outcomeOf(logIn(url, 'rob', await tokenOf('rob'))), '28P01')
  }
  await admin.query(`grant rds_iam to rob; alter role rob password 'later'`)
  await logIn(cluster.urlOf(2), 'rob', await tokenOf('rob'))
  await admin.query('revoke rds_iam from rob')
  await logIn(cluster.url, 'rob', 'later')
  assert.equal(await outcomeOf(logIn(cluster.url, 'rob', 'before')), '28P01')
})

test('membership counts if it is inherited, and does not lock out a role’s creator or postgres', { skip }, async () => {
  await admin.query(`create role maker login createrole password 'secret';
    grant rds_iam to maker with admin true, inherit false, set false`)
  const maker = await connect(cluster.url, 'maker', 'secret')
  await maker.query('create role team in role rds_iam; create role worker login in role team')
  await maker.end()
  await admin.query('grant team to postgres')
  for (const url of nodeAndPool()) {
    await withClient(url, (client) => client.query('select'))
    await logIn(url, 'maker', 'secret')
    await logIn(url, 'worker', await tokenOf('worker'))
  }
})

test('the console rejects the password of a member of rds_iam', { skip }, async () => {
  await admin.query(`create role watcher login password 'secret' in role pg_monitor, rds_iam`)
  const consoleLogin = (): Promise<number | undefined> =>
    new Promise((resolve, reject) => {
      const origin = status.http.replace('http:', 'https:')
      const options = {
        method: 'POST',
        rejectUnauthorized: false,
        headers: { origin, 'content-type': 'application/json' },
      }
      request(`${origin}/console/api/login`, options, (response) => resolve(response.resume().statusCode))
        .on('error', reject)
        .end(JSON.stringify({ user: 'watcher', password: 'secret' }))
    })
  assert.equal(await consoleLogin(), 401)
  await logIn(cluster.url, 'watcher', await tokenOf('watcher'))
  await admin.query('revoke rds_iam from watcher')
  assert.equal(await consoleLogin(), 200)
})

test('only superusers manage keys, and an invalid key is rejected with its reason', { skip }, async () => {
  await admin.query(`create role reader login password 'secret' in role pg_read_all_data, pg_write_all_data`)
  const reader = await connect(cluster.urlOf(2), 'reader', 'secret')
  for (const call of [
    `create_access_key('mine', '${connectPolicy('*')}')`,
    `drop_access_key('${key.accessKeyId}')`,
    `signing_key('${key.accessKeyId}', '20260101', 'us-east-1')`,
    `real_verifier('')`,
    `set_verifier('ann', 'x')`,
  ])
    assert.equal(await outcomeOf(reader.query(`select allwrite.${call}`)), '42501', call)
  assert.deepEqual((await reader.query('select * from allwrite.access_key')).rows, [])
  await reader.end()

  const create = (name: string, policy: unknown) =>
    errorOf(admin.query('select allwrite.create_access_key($1, $2)', [name, JSON.stringify(policy)]))
  const statement = { Effect: 'Allow', Action: '*', Resource: '*' }
  assert.match(
    (await create('a', { Statement: { ...statement, Condition: {} } })).detail,
    /"Condition" is not supported/,
  )
  assert.match((await create('a', { Statement: [{ ...statement, Effect: 'allow' }] })).detail, /Effect/)
  assert.match((await create('a', { Statement: [{ ...statement, Resource: [] }] })).detail, /Resource/)
  assert.match((await create('a', [])).detail, /Statement/)
  assert.equal((await create('everyone', { Statement: statement })).code, '42710')
  assert.equal((await create('a b', { Statement: statement })).code, '22023')
})

test('a restored backup accepts the keys and tokens of the original', { skip }, async () => {
  const [archive, dir] = [join(root, 'archive'), join(root, 'restored')]
  await cluster.command(['backup', '--to', archive])
  const { code, stderr } = await run(allwriteBin, ['restore', '--from', archive, '--to', dir, '--nodes', '1'])
  assert.equal(code, 0, stderr)
  await using restored = await startCluster({ nodes: 1, from: { dir }, args: tlsArgs })
  for (const url of [restored.urlOf(1), restored.url]) await logIn(url, 'ann', await tokenOf('ann'))
})

test('dumped members of rds_iam log in to another cluster, with its keys only', { skip }, async () => {
  const programs = condaForgeBinDir() ?? assert.fail('the PostgreSQL programs are missing')
  await admin.query('create role dumped login; grant rds_iam to dumped granted by allwrite')
  await logIn(cluster.urlOf(2), 'dumped', await tokenOf('dumped'))
  const file = join(root, 'roles.sql')
  const dump = await run(join(programs, 'pg_dumpall'), ['--roles-only', '-f', file], {
    env: libpqEnv(cluster.urlOf(1)),
  })
  assert.equal(dump.code, 0, dump.stderr)
  // The manual says to leave out the cluster's own roles. The test keeps rds_iam, as a dump from Aurora does.
  const lines = readFileSync(file, 'utf8').split('\n')
  writeFileSync(file, lines.filter((line) => !/^\w+ ROLE (?:allwrite|postgres)|TO allwrite/.test(line)).join('\n'))
  await using other = await startCluster({ nodes: 1, args: tlsArgs })
  const { stderr } = await run(join(programs, 'psql'), ['-X', '-f', file], { env: libpqEnv(other.url) })
  assert.deepEqual(stderr.match(/ERROR: .*/g), ['ERROR:  role "rds_iam" already exists'])
  // Only a superuser may name the agent's role as the grantor. Any other grantor needs ADMIN, even postgres.
  const maker = await connect(other.url, 'maker', 'secret')
  assert.equal(await outcomeOf(maker.query('grant rds_iam to plain granted by allwrite')), '42501')
  await maker.end()
  assert.equal(
    await outcomeOf(withClient(other.url, (client) => client.query('grant rds_iam to plain granted by postgres'))),
    '42501',
  )

  const policy = JSON.stringify({ Statement: { Effect: 'Allow', Action: 'rds-db:connect', Resource: '*' } })
  const created = JSON.parse(await other.command(['key', 'create', 'everyone', '--json', '--policy', policy]))
  const otherKey = { accessKeyId: created.AccessKeyId, secretAccessKey: created.SecretAccessKey }
  for (const url of [other.urlOf(1), other.url]) {
    for (const user of ['dumped', 'worker']) await logIn(url, user, await tokenOf(user, otherKey))
    assert.equal(await outcomeOf(logIn(url, 'dumped', await tokenOf('dumped'))), '28P01')
  }
})

test('a pooled token session survives the loss of its node, and keys survive a restart', { skip }, async () => {
  await admin.query('create table visits (n int primary key); grant all on visits to ann')
  const client = await connect(cluster.url, 'ann', await tokenOf('ann'))
  for (const node of [2, 1]) {
    if (node === 1) await admin.end()
    await cluster.command(['kill', `n${node}`])
    await client.query('insert into visits values ($1)', [node])
    await cluster.command(['start', `n${node}`])
    await logIn(cluster.urlOf(node), 'ann', await tokenOf('ann'))
  }
  await client.end()
  admin = await cluster.connect(1)
  await assertAllEqual(cluster)
})

test('secrets and tokens appear in no log, view, status or dump', { skip }, async () => {
  const logs = readdirSync(cluster.dir, { recursive: true, encoding: 'utf8' }).filter((path) => path.endsWith('.log'))
  const texts = [
    ...logs.map((path) => readFileSync(join(cluster.dir, path), 'utf8')),
    await (await fetch(`${status.http}/status`)).text(),
    JSON.stringify((await admin.query(`select *, encode(encrypted_secret, 'escape') from allwrite.access_key`)).rows),
  ]
  const programs = condaForgeBinDir()
  if (programs !== undefined) {
    const dump = await run(join(programs, 'pg_dump'), [], { env: libpqEnv(cluster.urlOf(1)) })
    assert.equal(dump.code, 0, dump.stderr)
    assert.doesNotMatch(dump.stdout, /access_key/)
  }
  assert(logs.length >= 3)
  for (const secret of secrets) assert(!texts.some((text) => text.includes(secret)), secret)
})
