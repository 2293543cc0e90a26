import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { test } from 'node:test'
import { Signer } from '@aws-sdk/rds-signer'
import { parseAwsConfig } from '../../aws/config.ts'
import { deriveSigningKey } from '../../aws/sigv4.ts'
import { verifierOfPassword } from '../../wire/pgwire/scram-client.ts'
import { unsealVerifier } from './sealed-verifier.ts'
import { verifyToken, type TokenContext } from './verify-token.ts'

const credentials = { accessKeyId: 'DUMMYKEY', secretAccessKey: 'a dummy secret' }
const allow = (Resource: string) => ({ Effect: 'Allow', Action: 'rds-db:connect', Resource })

/** The signer works offline. */
const sign = (username: string, more: object = {}): Promise<string> =>
  new Signer({ hostname: 'DB.example', port: 5432, region: 'eu-west-1', username, credentials, ...more }).getAuthToken()

const contextOf = (more: Partial<TokenContext> = {}, Statement: readonly object[] = [allow('*')]): TokenContext => ({
  resourceId: 'cluster-X',
  config: undefined,
  lookupSigningKey: (signature) =>
    Promise.resolve(
      signature.accessKeyId === credentials.accessKeyId
        ? { key: deriveSigningKey(credentials.secretAccessKey, signature), policy: { Statement } }
        : undefined,
    ),
  sts: { identify: () => assert.fail('STS must not be contacted') },
  stsEndpoint: undefined,
  nowMs: Date.now(),
  ...more,
})

test('a token of the AWS signer is accepted for any role name', async () => {
  for (const user of ['app', 'Jane Doe', "o'neil+a@b.c*(!)", 'größe/é'])
    assert.equal(await verifyToken(await sign(user), user, contextOf()), 'DUMMYKEY')
})

test('a token is valid from five minutes before its time until fifteen minutes after it', async () => {
  const token = await sign('app')
  const after = (minutes: number) => verifyToken(token, 'app', contextOf({ nowMs: Date.now() + minutes * 60_000 }))
  for (const minutes of [-4, 14]) await after(minutes)
  await assert.rejects(after(-6), /not yet valid/)
  await assert.rejects(after(16), /expired/)
})

test('a token with any character changed is rejected', async () => {
  const token = await sign('app')
  for (let at = 0; at < token.length; at++) {
    const altered = token.slice(0, at) + (token[at] === '1' ? '2' : '1') + token.slice(at + 1)
    await assert.rejects(verifyToken(altered, 'app', contextOf()), `character ${at}`)
  }
})

test('a token is rejected for another role or key, and with added parameters', async () => {
  const token = await sign('app')
  const wrongSecret = await sign('app', { credentials: { ...credentials, secretAccessKey: 'another secret' } })
  await assert.rejects(verifyToken(token, 'admin', contextOf()), /another role/)
  await assert.rejects(verifyToken(wrongSecret, 'app', contextOf()), /does not match/)
  await assert.rejects(verifyToken(`${token}&DBUser=admin`, 'admin', contextOf()), /more than once/)
  await assert.rejects(verifyToken(`${token}&Other=1`, 'app', contextOf()), /unknown parameter/)
  await assert.rejects(verifyToken(token.replace('Expires=900', 'Expires=901'), 'app', contextOf()), /at most 900/)
})

test('the policy must name this cluster and role, and a Deny applies in every region', async () => {
  const token = await sign('app')
  const arn = (rest: string, region = 'eu-west-1'): string => `arn:aws:rds-db:${region}:000000000000:dbuser:${rest}`
  const under = (...statements: object[]) => verifyToken(token, 'app', contextOf({}, statements))
  await under(allow(arn('cluster-X/app')))
  await assert.rejects(under(allow(arn('cluster-Y/app'))), /does not allow/)
  await assert.rejects(under(allow(arn('cluster-X/other'))), /does not allow/)
  await assert.rejects(under(allow('*'), { ...allow(arn('*/app', 'us-east-1')), Effect: 'Deny' }), /does not allow/)
  await assert.rejects(under({ ...allow('*'), Condition: {} }), /Condition/)
})

function stsToken(origin: string, changes: Readonly<Record<string, string>> = {}, region = 'eu-west-1'): string {
  const time = new Date().toISOString().replaceAll(/[-:]|\.\d+/g, '')
  const query = new URLSearchParams({
    Action: 'GetCallerIdentity',
    Version: '2011-06-15',
    'X-Amz-Algorithm': 'AWS4-HMAC-SHA256',
    'X-Amz-Credential': `DUMMYKEY/${time.slice(0, 8)}/${region}/sts/aws4_request`,
    'X-Amz-Date': time,
    'X-Amz-Expires': '60',
    'X-Amz-SignedHeaders': 'host;x-k8s-aws-id',
    'X-Amz-Signature': '0'.repeat(64),
    ...changes,
  })
  return `k8s-aws-v1.${Buffer.from(`${origin}/?${query.toString()}`).toString('base64url')}`
}

const identities = { 'arn:aws:iam::111122223333:role/team/app': { Statement: allow('*') } }
const config = parseAwsConfig(JSON.stringify({ identities }), 'aws.json')

test('an STS token selects the policy of its role, whatever the path and the session', async () => {
  const as = (arn: string): Promise<string> => {
    const identify = (_request: unknown, audience: string): Promise<string> => {
      assert.equal(audience, 'cluster-X/app')
      return Promise.resolve(arn)
    }
    return verifyToken(stsToken('https://sts.eu-west-1.amazonaws.com'), 'app', contextOf({ config, sts: { identify } }))
  }
  await as('arn:aws:sts::111122223333:assumed-role/app/session')
  await assert.rejects(as('arn:aws:sts::999999999999:assumed-role/app/session'), /does not list/)
  await assert.rejects(as('arn:aws:sts::111122223333:assumed-role/other/app'), /does not list/)
  await assert.rejects(as('arn:aws:iam::111122223333:user/app'), /does not list/)
})

test('an STS token cannot choose the address or the action of the request', async () => {
  const regional = 'https://sts.eu-west-1.amazonaws.com'
  const rejected = (token: string, reason: RegExp, more: Partial<TokenContext> = {}) =>
    assert.rejects(verifyToken(token, 'app', contextOf({ config, ...more })), reason)
  for (const origin of ['https://sts.example', `${regional}.example`, `${regional}@sts.example`, `${regional}:8443`])
    await rejected(stsToken(origin), /another STS endpoint/)
  await rejected(stsToken('https://sts.s3-us-west-2.amazonaws.com', {}, 's3-us-west-2'), /another STS endpoint/)
  await rejected(stsToken(regional), /another STS endpoint/, { stsEndpoint: 'https://sts.example' })
  await rejected(stsToken(regional, { Action: 'AssumeRole' }), /not GetCallerIdentity/)
  await rejected(stsToken(regional, { RoleArn: 'x' }), /unknown parameter/)
  await rejected(stsToken(regional, { 'X-Amz-SignedHeaders': 'host' }), /does not sign/)
  await rejected(stsToken(regional), /expired/, { nowMs: Date.now() + 16 * 60_000 })
  await rejected(stsToken(regional), /lists no identities/, { config: undefined })
})

test('only its own cluster can open a sealed verifier, and recover the former one', () => {
  const key = Buffer.alloc(32, 7)
  const sealed =
    'SCRAM-SHA-256$4096:tRq9cEemRpdXGfXFr02WLoshUvMpDZqPA54zPZv8axydHxDK/w==$JV2IPamxAd0F5bN1PM9CUq0VeKJ1Doj5nPheBSJ8uSk=:lo73zyy+aVSAC9zE7oa+u5ZojTe1M83fxJPusFLCT6g='
  assert.equal(unsealVerifier(key, sealed)?.former, 'md5former')
  assert.equal(unsealVerifier(randomBytes(32), sealed), undefined)
  assert.equal(unsealVerifier(key, verifierOfPassword('old', randomBytes(32), 4096)), undefined)
  const withoutFormer =
    'SCRAM-SHA-256$4096:0/3+JpeIWySQcJQ/Zlj5du/mhJq7ID/NLNgchQ==$T+BXZ1Gzd1aoj+ZtJj8TCGSWzm1phQOy+YpQam5IA5g=:sqXr8Jzfk3RRnvsboAI/LcH9aGTbk+LcyKUYoamSd9k='
  assert.equal(unsealVerifier(key, withoutFormer)?.former, null)
})
