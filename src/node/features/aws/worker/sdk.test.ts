import assert from 'node:assert/strict'
import { test } from 'node:test'
import { s3Error } from './sdk.ts'

const hintOf = (name: string): string =>
  s3Error('read', { bucket: 'shop', key: 'a' }, Object.assign(new Error('failed'), { name })).hint ?? ''

test('the hints for missing credentials and permissions name instance roles and s3:ListBucket', () => {
  assert.match(hintOf('CredentialsProviderError'), /instance role, set AWS_EC2_METADATA_DISABLED=false/)
  assert.match(hintOf('AccessDenied'), /Without s3:ListBucket, a missing object/)
})
