import assert from 'node:assert/strict'
import { test } from 'node:test'
import { deriveVouchKey } from './proxy-token.ts'
import { deriveReceiptKey, signReceipt, verifyReceipt } from './receipt.ts'

const key = deriveReceiptKey('secret')
const content = { oid: 20_000, verifier: 'SCRAM-SHA-256$4096:salt$stored:server' }
const receipt = signReceipt(key, 'ann', content)

test('a receipt is valid only for its role and verifier', () => {
  assert.deepEqual(verifyReceipt([key], 'ann', receipt), content)
  assert.equal(verifyReceipt([key], 'bob', receipt), undefined)
  for (const text of ['', receipt.replace(' 20000 ', ' 20001 '), receipt.replace('stored', 'other')])
    assert.equal(verifyReceipt([key], 'ann', text), undefined)
})

test('a receipt is valid during a rotation, but not after it', () => {
  const next = deriveReceiptKey('next')
  assert.deepEqual(verifyReceipt([next, key], 'ann', receipt), content)
  assert.equal(verifyReceipt([next], 'ann', receipt), undefined)
})

test('the key of a proxy does not sign receipts', () => {
  assert.equal(verifyReceipt([key], 'ann', signReceipt(deriveVouchKey('secret'), 'ann', content)), undefined)
})
