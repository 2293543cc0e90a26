import assert from 'node:assert/strict'
import { test } from 'node:test'
import { parsePolicy } from '../../../aws/policy.ts'
import { assertObjectAllowed, parseS3Location } from './targets.ts'

const locate = (path: string) => parseS3Location({ bucket: 'shop', path, region: null })

test('repeated slashes stay in a key, and do not avoid a Deny', () => {
  const policy = parsePolicy({
    Statement: [
      { Effect: 'Allow', Action: '*', Resource: '*' },
      { Effect: 'Deny', Action: '*', Resource: 'arn:aws:s3:::shop/a/secret' },
    ],
  })
  assert.equal(locate('a//b').key, 'a//b')
  assertObjectAllowed(policy, 's3:GetObject', locate('a//b'))
  assert.throws(() => assertObjectAllowed(policy, 's3:GetObject', locate('a///secret')), { sqlState: '42501' })
  for (const path of ['', '//a', 'a//', 'a//../b']) assert.throws(() => locate(path), { sqlState: '22023' }, path)
})

test('the later objects of an export with the longest path can be imported', () => {
  assert.equal(locate(`${'x'.repeat(1014)}_part1000`).key.length, 1023)
  assert.throws(() => locate('x'.repeat(1015)), { sqlState: '22023' })
})
