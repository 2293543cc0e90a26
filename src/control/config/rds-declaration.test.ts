import assert from 'node:assert/strict'
import { test } from 'node:test'
import { parseRdsDeclaration } from './rds-declaration.ts'
import { errorText } from '../rds/protocol/errors.ts'

test('a declaration contains only the attributes that the operator names', () => {
  assert.deepEqual(parseRdsDeclaration(''), {})
  assert.deepEqual(parseRdsDeclaration('AvailabilityZones=a,b,StorageEncrypted=false, DatabaseName=Shop'), {
    AvailabilityZones: ['a', 'b'],
    StorageEncrypted: false,
    DatabaseName: 'Shop',
  })
})

test('an invalid declaration is rejected with the reason', () => {
  for (const [text, reason] of [
    ['DatabaseName=shop,StorageEncrypted', /NAME=VALUE/],
    ['DatabaseName=shop StorageEncrypted=true', /NAME=VALUE/],
    ['DatabaseName=', /DatabaseName/],
    ['DatabaseName=a,DatabaseName=b', /twice/],
    ['storage_encrypted=true', /storage_encrypted/],
    ['StorageEncrypted=yes', /true or false/],
    ['KmsKeyId=key', /requires StorageEncrypted/],
    ['MasterUsername=allwrite', /internal role/],
  ] as const)
    assert.throws(
      () => parseRdsDeclaration(text),
      (thrown) => reason.test(errorText(thrown)),
      text,
    )
})
