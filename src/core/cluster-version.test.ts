import { throws } from 'node:assert/strict'
import { test } from 'node:test'
import { requireClusterVersion } from './cluster-version.ts'

test('a statement that needs a higher cluster version is rejected with 0A000 and a hint', () => {
  requireClusterVersion(4, 4, 'this statement')
  throws(() => requireClusterVersion(3, 4, 'this statement'), {
    sqlState: '0A000',
    message: 'this statement requires cluster version 4',
    hint: /allwrite cluster-version raise/,
  })
})
