import assert from 'node:assert/strict'
import { test } from 'node:test'
import { Tally } from './tally.ts'

test('the longest pause is the longest gap between acknowledgements, including one that has not ended', () => {
  let now = 0
  const tally = new Tally(() => now)
  now = 900
  tally.acknowledge(1, 0)
  assert.equal(tally.figures().slowestTransferMs, 0, 'the warm-up is not timed')
  tally.startTiming()
  now = 930
  tally.acknowledge(1, 920)
  now = 1000
  tally.acknowledge(2, 910)
  assert.equal(tally.figures().longestPauseMs, 70)
  assert.equal(tally.figures().slowestTransferMs, 90)
  now = 1500
  tally.fail('no node is available')
  assert.equal(tally.figures().longestPauseMs, 500, 'an error does not end a pause')
  tally.acknowledge(1, 1490)
  now = 1600
  assert.equal(tally.figures().longestPauseMs, 500)
})

test('the audit expects exactly the acknowledged transfers of each connection', () => {
  const tally = new Tally(() => 0)
  for (const connection of [1, 2, 1]) tally.acknowledge(connection, 0)
  tally.fail('connection lost')
  tally.acknowledge(4, 0)
  assert.deepEqual(tally.acknowledged(), { connections: [1, 2, 4], counts: [2, 1, 1], total: 4 })
  const { acknowledgedTransfers, clientErrors, lastError } = tally.figures()
  assert.deepEqual([acknowledgedTransfers, clientErrors, lastError], [4, 1, 'connection lost'])
})
