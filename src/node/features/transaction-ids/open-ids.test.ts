import assert from 'node:assert/strict'
import { test } from 'node:test'
import { OpenIds, parseSnapshot, planTerm } from './open-ids.ts'

const id = (term: number, xid: number): bigint => (BigInt(term) << 32n) | BigInt(xid)
const isOpen = (ids: OpenIds, one: bigint): boolean => ids.ranges.some(([first, last]) => first <= one && one <= last)

/** Term 7 covers 100 to 131, and the running transactions 90 and 95. */
function inTerm7(): OpenIds {
  const ids = new OpenIds()
  ids.start(7n, planTerm(parseSnapshot('90:100:90,95')))
  return ids
}

test('a transaction can claim only an ID that has been published', () => {
  const ids = inTerm7()
  assert.deepEqual(
    [id(7, 90), id(7, 131), id(7, 91), id(7, 132), id(8, 100)].map((one) => ids.claim(one)),
    [true, true, false, false, false],
  )
})

test('an ID stays open while its transaction runs, and then until the journal has decided', () => {
  const ids = inTerm7()
  ids.claim(id(7, 90))
  ids.close()
  const decided = ids.prune(parseSnapshot('90:110:90,95,105'))
  const open = (): number[] => [90, 95, 104, 105, 110].filter((xid) => isOpen(ids, id(7, xid)))
  assert.deepEqual(open(), [90, 104, 105])
  decided()
  assert.deepEqual(open(), [90, 105])
  ids.prune(parseSnapshot('105:120:105'))()
  assert.deepEqual(open(), [105])
  ids.prune(parseSnapshot('121:121:'))()
  assert.deepEqual(ids.ranges, [])
})

test('a long transaction does not add an open ID with each term', () => {
  const ids = inTerm7()
  ids.claim(id(7, 90))
  for (let term = 8; term < 100; term++) {
    const snapshot = parseSnapshot(`90:${term * 20}:90`)
    ids.prune(snapshot)()
    ids.start(BigInt(term), planTerm(snapshot))
  }
  assert(isOpen(ids, id(7, 90)))
  assert.equal(ids.ranges.length, 5)
})

test('a range grows with the server’s use of IDs, and ends at the wraparound of the lower bits', () => {
  assert.deepEqual(planTerm(parseSnapshot('600:600:'), 500n).range, [600n, 899n])
  const late = 2n ** 33n - 5n
  const ids = new OpenIds()
  ids.start(7n, planTerm({ xmax: late, running: [] }))
  assert.deepEqual(ids.ranges, [[id(7, 2 ** 32 - 5), id(7, 2 ** 32 - 1)]])
  ids.close()
  ids.prune({ xmax: late + 20n, running: [late + 1n] })()
  assert.deepEqual(ids.ranges, [[id(7, 2 ** 32 - 4), id(7, 2 ** 32 - 4)]])
})
