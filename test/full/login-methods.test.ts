/** Checks logins by MD5 password, certificate and LDAP (Debian's slapd), and host names in pg_hba.conf. */
import assert from 'node:assert/strict'
import { execFileSync, spawn, type ChildProcess } from 'node:child_process'
import { createHash } from 'node:crypto'
import { lookupService } from 'node:dns/promises'
import { once } from 'node:events'
import {
  chmodSync,
  copyFileSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, afterEach, before, test } from 'node:test'
import { Client, type ClientConfig } from 'pg'
import { needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { waitForAllServing } from '#testing/convergence.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { freePorts } from '#testing/ports.ts'
import { startProxy } from '#testing/proxy.ts'
import { libpqEnv, run } from '#testing/tools.ts'
import { until } from '#testing/wait.ts'

const slapdBin = '/usr/sbin/slapd'
const skip = needsCluster || (!existsSync(slapdBin) && 'slapd is not installed')
const root = mkdtempSync(join(tmpdir(), 'allwrite-logins-'))
const at = (name: string): string => join(root, name)
const people = 'ou=people,dc=example,dc=com'
let cluster: Cluster
let admin: Client
let slapd: ChildProcess
let ldapPort: number
const opened: Client[] = []

/** Without an authority, the certificate is self-signed. */
function makeCertificate(name: string, subject: string, authority?: string): void {
  const signing = authority === undefined ? [] : ['-CA', at(`${authority}.crt`), '-CAkey', at(`${authority}.key`)]
  const args =
    'req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -addext subjectAltName=IP:127.0.0.1'.split(
      ' ',
    )
  execFileSync(
    'openssl',
    [...args, ...signing, '-subj', subject, '-keyout', at(`${name}.key`), '-out', at(`${name}.crt`)],
    { stdio: 'ignore' },
  )
}

/** Starts a directory in which only `cn=reader` can search. It speaks LDAP on `ldapPort`, and LDAPS on the next port. */
async function startSlapd(): Promise<void> {
  mkdirSync(at('directory'))
  const config = [
    ...['core', 'cosine', 'inetorgperson'].map((name) => `include /etc/ldap/schema/${name}.schema`),
    `modulepath /usr/lib/ldap\nmoduleload back_mdb\npidfile ${at('slapd.pid')}\nallow bind_anon_dn`,
    `TLSCertificateFile ${at('server.crt')}\nTLSCertificateKeyFile ${at('server.key')}`,
    `database mdb\nsuffix "dc=example,dc=com"\ndirectory ${at('directory')}`,
    'rootdn "cn=reader,dc=example,dc=com"\nrootpw "reader secret"\naccess to * by * auth\n',
  ]
  writeFileSync(at('slapd.conf'), config.join('\n'))
  const person = (uid: string, sn = uid): string =>
    `dn: uid=${uid},${people}\nobjectClass: inetOrgPerson\ncn: ${uid}\nsn: ${sn}\nuserPassword: ${uid} in ldap`
  const entries = [
    'dn: dc=example,dc=com\nobjectClass: domain',
    `dn: ${people}\nobjectClass: organizationalUnit`,
    ...['bound', 'found', 'secured', 'started', 'roleless', 'allwrite'].map((uid) => person(uid)),
    ...['one', 'two'].map((uid) => person(uid, 'twins')),
  ]
  execFileSync('/usr/sbin/slapadd', ['-f', at('slapd.conf')], { input: `${entries.join('\n\n')}\n` })
  ldapPort = await freePorts(2)
  const urls = `ldap://127.0.0.1:${ldapPort} ldaps://127.0.0.1:${ldapPort + 1}`
  slapd = spawn(slapdBin, ['-f', at('slapd.conf'), '-h', urls, '-d', '0'], { stdio: 'inherit' })
  await until('slapd has started', () => existsSync(at('slapd.pid')))
}

const rulesOf = (hostName: string): string => {
  const simple = `ldapprefix="uid=" ldapsuffix=",${people}"`
  const reader = 'ldapbinddn="cn=reader,dc=example,dc=com" ldapbindpasswd="reader secret"'
  return `
hostssl all certified,dual,nobody_yet,expired all cert
host all bound,roleless,allwrite all ldap ldapserver="127.0.0.2 127.0.0.1" ldapport=${ldapPort} ${simple}
host all found,twins,fou* all ldap ldapurl="ldap://127.0.0.1:${ldapPort}/dc=example,dc=com?sn?sub" ${reader}
host all secured all ldap ldapscheme=ldaps ldapserver=127.0.0.1 ldapport=${ldapPort + 1} ${simple}
host all started all ldap ldaptls=1 ldapserver=127.0.0.1 ldapport=${ldapPort} ${simple}
host all named ${hostName} md5
host all named,misnamed .invalid md5
host all named,misnamed all reject
host all strict all scram-sha-256
host all all all md5
`
}

async function open(url: string, config: ClientConfig): Promise<Client> {
  const client = new Client({ host: '127.0.0.1', port: Number(new URL(url).port), database: 'postgres', ...config })
  client.on('error', () => undefined)
  await client.connect()
  opened.push(client)
  return client
}
const withCertificate = (user: string, name = user): ClientConfig => ({
  user,
  ssl: { rejectUnauthorized: false, cert: readFileSync(at(`${name}.crt`)), key: readFileSync(at(`${name}.key`)) },
})
const inLdap = (user: string): ClientConfig => ({ user, password: `${user} in ldap` })
const value = async (client: Client, text: string): Promise<unknown> =>
  (await client.query({ text, rowMode: 'array' })).rows[0]?.[0]
const visit = (client: Client) => value(client, 'insert into visit default values returning session_user')
const storedOf = (role: string) => value(admin, `select rolpassword from pg_authid where rolname = '${role}'`)
const md5Of = (password: string, role: string): string =>
  `md5${createHash('md5')
    .update(password + role)
    .digest('hex')}`
const everywhere = (): string[] => [cluster.url, cluster.urlOf(1), cluster.urlOf(2)]

/** The logins run at once, as the first connections of an application do. */
async function assertWorks(config: ClientConfig, urls = everywhere()): Promise<void> {
  const users = await Promise.all(urls.map(async (url) => visit(await open(url, config))))
  assert.deepEqual(new Set(users), new Set([config.user]))
}
async function assertFails(config: ClientConfig, code: string, message: RegExp): Promise<void> {
  for (const url of [cluster.url, cluster.urlOf(1)]) await assert.rejects(open(url, config), { code, message })
}
const logs = (): Promise<string> => cluster.command(['logs'])

before(async () => {
  if (skip) return
  chmodSync(root, 0o755)
  makeCertificate('root', '/CN=authority')
  makeCertificate('server', '/CN=server', 'root')
  makeCertificate('forged', '/CN=certified')
  for (const name of ['certified', 'dual', 'nobody_yet', 'expired']) makeCertificate(name, `/O=Shop/CN=${name}`, 'root')
  await startSlapd()
  cluster = await startCluster({ nodes: 2, args: ['--tls-cert', at('server.crt'), '--tls-key', at('server.key')] })
  copyFileSync(at('root.crt'), join(cluster.dir, 'root.crt'))
  writeFileSync(at('pg_hba.conf'), rulesOf((await lookupService('127.0.0.1', 0)).hostname))
  await cluster.command(['config', 'apply', '--hba', at('pg_hba.conf')])
  admin = await cluster.connect(2)
  await admin.query('create table visit (id uuid primary key default uuidv4()); grant all on visit to public')
  for (const role of ['certified', 'bound', 'found', 'twins', '"fou*"', 'secured', 'started'])
    await admin.query(`create role ${role} login`)
  for (const role of ['named', 'misnamed', 'dual']) await admin.query(`create role ${role} login password 'own'`)
  for (const role of ['old', 'strict', 'migrated'])
    await admin.query(`create role ${role} login password '${md5Of('own', role)}'`)
  await admin.query(`create role expired login valid until '2020-01-01'`)
  await until('the proxy has the rules', () =>
    open(cluster.url, { user: 'misnamed', password: 'own' }).then(
      () => false,
      () => true,
    ),
  )
})
afterEach(() => Promise.all(opened.splice(0).map((client) => client.end())))
after(async () => {
  if (slapd?.kill()) await once(slapd, 'exit')
  try {
    if (skip) return
    await using stopping = cluster
    await admin.end()
    await assertAllEqual(stopping)
  } finally {
    rmSync(root, { recursive: true })
  }
})

test('a role with an MD5 hash logs in and keeps it, unless its rule requires SCRAM', { skip }, async () => {
  await assertWorks({ user: 'old', password: 'own' })
  const psql = await run('psql', ['-XAtc', 'select session_user'], {
    env: { ...libpqEnv(cluster.url), PGUSER: 'old', PGPASSWORD: 'own', PGREQUIREAUTH: 'md5' },
  })
  assert.equal(psql.stdout, 'old\n', psql.stderr)
  assert.equal(await storedOf('old'), md5Of('own', 'old'))
  for (const password of ['wrong', md5Of('own', 'old')])
    await assertFails({ user: 'old', password }, '28P01', /password authentication failed/)
  await assertFails({ user: 'strict', password: 'own' }, '28P01', /password authentication failed/)
  assert.match(await logs(), /user="strict".*has an MD5 password, but pg_hba.conf requires scram-sha-256/)
})

test('a certificate logs in only the role that it names', { skip }, async () => {
  await assertWorks(withCertificate('certified'))
  await assertFails(
    withCertificate('certified', 'dual'),
    '28000',
    /^certificate authentication failed for user "certified"$/,
  )
  await assertFails(
    { user: 'certified', ssl: { rejectUnauthorized: false } },
    '28000',
    /requires a valid client certificate/,
  )
  await assertFails(withCertificate('nobody_yet'), '28000', /^role "nobody_yet" does not exist$/)
  await assertFails(withCertificate('expired'), '28000', /VALID UNTIL/)
  await assert.rejects(open(cluster.url, withCertificate('certified', 'forged')))
  await assertFails({ user: 'certified', password: 'any' }, '28P01', /password authentication failed/)
  const text = await logs()
  assert.match(text, /connection authorized .*method="cert" identity="CN=certified,O=Shop"/)
  assert.match(text, /connection rejected .*host="127.0.0.1".*could not verify the client certificate/)
})

test('a login by certificate leaves the role’s verifier unchanged', { skip }, async () => {
  const stored = await storedOf('dual')
  await assertWorks(withCertificate('dual'))
  await assertWorks({ user: 'dual', password: 'own' })
  await assertWorks(withCertificate('dual'))
  assert.equal(await storedOf('dual'), stored)
  await admin.query(`alter role dual password 'new'`)
  await assertWorks(withCertificate('dual'))
  await assertWorks({ user: 'dual', password: 'new' })
  await assertFails({ user: 'dual', password: 'own' }, '28P01', /password authentication failed/)
})

test(
  'LDAP checks the password by a simple bind or after a search, on the first server that responds',
  { skip },
  async () => {
    const failed = /^LDAP authentication failed for user/
    for (const user of ['bound', 'found']) {
      await assertWorks(inLdap(user))
      await assertFails({ user, password: 'wrong' }, '28000', failed)
    }
    // This directory would accept an empty password as an anonymous bind.
    await assertFails({ user: 'bound', password: () => '' }, '28P01', /empty password/)
    await assertFails({ user: 'twins', password: 'one in ldap' }, '28000', failed)
    await assertFails({ user: 'fou*', password: 'found in ldap' }, '28000', failed)
    await assertFails(inLdap('roleless'), '28000', /^role "roleless" does not exist$/)
    await assertFails(inLdap('allwrite'), '28000', /"allwrite"/)
    const text = await logs()
    assert.match(text, new RegExp(`connection authorized .*method="ldap" identity="uid=found,${people}"`))
    assert.match(text, /user="twins".*several entries match/)
    assert.doesNotMatch(text, /in ldap|reader secret/)
  },
)

test('LDAP over TLS requires a server certificate from a trusted authority', { skip }, async () => {
  process.env['NODE_EXTRA_CA_CERTS'] = at('root.crt')
  await using trusting = await startProxy(cluster, 'cluster')
  for (const user of ['secured', 'started']) {
    await assertWorks(inLdap(user), [trusting.url])
    await assertFails(inLdap(user), '28000', /LDAP authentication failed/)
  }
})

test('a rule with a host name matches only that host', { skip }, async () => {
  await assertWorks({ user: 'named', password: 'own' })
  await assertFails({ user: 'misnamed', password: 'own' }, '28000', /pg_hba.conf rejects connection/)
})

test('sessions of all methods survive a failover, also after a move from MD5 to SCRAM', { skip }, async () => {
  await cluster.command(['write-node', 'n1'])
  const configs = [
    withCertificate('certified'),
    inLdap('bound'),
    ...['old', 'migrated'].map((user) => ({ user, password: 'own' })),
  ]
  const sessions = await Promise.all(configs.map((config) => open(cluster.url, config)))
  await Promise.all(sessions.map(visit))
  await admin.query(`alter role migrated password 'own'`)
  const verifier = await storedOf('migrated')
  await cluster.command(['kill', 'n1'])
  assert.deepEqual(await Promise.all(sessions.map(visit)), ['certified', 'bound', 'old', 'migrated'])
  assert.equal(await storedOf('migrated'), verifier)
  await cluster.command(['start', 'n1'])
  await waitForAllServing(cluster)
})
