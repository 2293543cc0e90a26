import assert from 'node:assert/strict'
import { existsSync, mkdtempSync, readFileSync, readdirSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { proxyKeys } from '../../login/proxy-token.ts'
import { makeAuthority, splitCertificates } from '../../trust/certificates.ts'
import { openClusterDir, readSecrets, type OpenClusterDir } from '../data-dir/cluster-dir.ts'
import { writeJson } from '../json.ts'
import { issueMachineCertificate, readAuthority, readCredentials } from '../members/credentials.ts'
import { discardKeys, enterPhase, generateKeys, installKeys, rotationIdOf, storeKeys } from './keys.ts'
import { phases } from '../model/rotation-phases.ts'

const open = (dir: string): OpenClusterDir =>
  openClusterDir(dir, { nodes: 1, basePort: undefined, fsync: undefined, journal: undefined })

async function beginRotation(context: TestContext) {
  const dir = mkdtempSync(join(tmpdir(), 'allwrite-keys-'))
  context.after(() => rmSync(dir, { recursive: true }))
  const cluster = open(dir)
  await issueMachineCertificate(dir, 1, 'localhost', await makeAuthority('allwrite'))
  const old = { secret: cluster.secrets.agentSecret, authority: readAuthority(dir) }
  const next = await generateKeys(true)
  storeKeys(cluster, next)
  return { dir, cluster, old, next, id: rotationIdOf(next.secret) }
}

const filesOf = (dir: string): readonly string[] =>
  readdirSync(dir, { recursive: true, encoding: 'utf8' })
    .map((name) => join(dir, name))
    .filter((path) => statSync(path).isFile())

test('a rotation keeps the keys of stored data and an edited password, and leaves no old CA key', async (context) => {
  const { dir, cluster, old, next, id } = await beginRotation(context)
  const before = proxyKeys(() => ({ agentSecret: old.secret }))
  writeJson(join(dir, 'secret'), { ...readSecrets(dir), appPassword: 'edited' })
  for (const phase of phases) {
    assert(enterPhase(cluster, { id, phase }))
    for (const path of filesOf(dir)) assert.equal(statSync(path).mode & 0o077, 0, path)
  }
  assert.deepEqual(readSecrets(dir), { appPassword: 'edited', agentSecret: next.secret, originalSecret: old.secret })
  assert.deepEqual([readAuthority(dir), readCredentials(dir).ca], [next.authority, next.authority?.cert])
  const after = proxyKeys(() => cluster.secrets)
  assert.deepEqual([after.sealKey, after.password], [before.sealKey, before.password])
  assert.notDeepEqual(after.vouchKey(), before.vouchKey())
  const oldKey = old.authority.key.split('\n')[1]!
  for (const path of filesOf(dir)) assert(!readFileSync(path, 'utf8').includes(oldKey), path)
  assert(enterPhase(cluster, { id, phase: 'drop' }), 'the last step can be repeated')
})

test('a start repairs a crash between two writes, and keeps trusting both CAs', async (context) => {
  const { dir, cluster, old, next, id } = await beginRotation(context)
  enterPhase(cluster, { id, phase: 'trust' })
  const secretBefore = readFileSync(join(dir, 'secret'))
  enterPhase(cluster, { id, phase: 'use' })
  writeFileSync(join(dir, 'secret'), secretBefore)
  writeFileSync(join(dir, 'tls', 'ca.key'), old.authority.key)

  const again = open(dir)
  installKeys(again)
  await issueMachineCertificate(dir, 1, 'localhost', readAuthority(dir))
  assert.deepEqual([again.secrets.agentSecret, again.secrets.otherSecret], [next.secret, old.secret])
  assert.deepEqual(splitCertificates(readCredentials(dir).ca), [next.authority?.cert, old.authority.cert])
})

test('a machine never returns to an earlier phase, and never confirms keys that it lacks', async (context) => {
  const { cluster, next, id } = await beginRotation(context)
  assert.equal(enterPhase(cluster, { id: 'another', phase: 'trust' }), false)
  enterPhase(cluster, { id, phase: 'use' })
  assert(enterPhase(cluster, { id, phase: 'trust' }))
  assert.equal(cluster.secrets.agentSecret, next.secret)
  assert.throws(() => storeKeys(cluster, { secret: 'another' }), /has not completed the previous rotation/)
})

test('a directory that has left a rotation accepts only one secret', async (context) => {
  const { dir, cluster, next, id } = await beginRotation(context)
  enterPhase(cluster, { id, phase: 'use' })
  discardKeys(dir)
  installKeys(open(dir))
  assert.deepEqual([readSecrets(dir)?.agentSecret, readSecrets(dir)?.otherSecret], [next.secret, undefined])
  assert(!existsSync(join(dir, 'rotation-keys.json')))
})
