import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { NodeApi } from '../../contract.ts'
import { SchemaVersionCheck } from './schema-version-check.ts'
import { Transaction } from './state.ts'

/**
 * Checks a statement that starts at epoch `before` and ends at `during`. `behind` is the epoch after the catalog
 * reload.
 */
const steadyAt = (before: number, during: number, behind: number): boolean | Promise<boolean> => {
  let epoch = before
  const schemaCheck = new SchemaVersionCheck({ schemaEpoch: () => epoch } as NodeApi)
  const work = new Transaction()
  schemaCheck.begin(work)
  epoch = during
  schemaCheck.end(work)
  epoch = behind
  schemaCheck.begin(work)
  schemaCheck.end(work)
  return schemaCheck.isStable(work)
}

test('a statement that overlaps a schema change passes the check only if the change does not affect classification', () => {
  assert.equal(steadyAt(4, 4, 4), true)
  assert.equal(steadyAt(4, 5, 4), true)
  assert.equal(steadyAt(4, 5, 6), false)
  assert.equal(steadyAt(5, 4, 4), true)
  assert.equal(steadyAt(5, 6, 6), false)
  assert.equal(steadyAt(4, 6, 6), false)
  // The schema may change between statements, because each is classified under the current one.
  assert.equal(steadyAt(4, 4, 6), true)
})

test('a request that begins during a reload can commit only if the change does not affect classification', () => {
  const commitsAt = (behind: number): boolean | Promise<boolean> => {
    let epoch = 5
    const schemaCheck = new SchemaVersionCheck({ schemaEpoch: () => epoch } as NodeApi)
    const work = new Transaction()
    schemaCheck.begin(work)
    epoch = behind
    return schemaCheck.isStable(work)
  }
  assert.deepEqual([commitsAt(4), commitsAt(6)], [true, false])
})

test('a reload that ends in another thread during the check makes no session wait for a later position', async () => {
  for (let reads = 1; reads <= 4; reads++) {
    let left = reads
    const awaited: number[] = []
    const nodeApi = {
      schemaEpoch: () => (left-- > 0 ? 5 : 6),
      applied: () => (left-- > 0 ? 10 : 11),
      whenApplied: async (position: number) => void awaited.push(position),
    }
    await new SchemaVersionCheck(nodeApi as unknown as NodeApi).settled()
    assert.ok(!awaited.includes(12), `the reload ended after ${reads} reads`)
  }
})
