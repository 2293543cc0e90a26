import { deepEqual, equal } from 'node:assert/strict'
import { test } from 'node:test'
import { FailureDetector, type NodeEvidence } from './failure-detector.ts'
import { silentMsMax } from './silence.ts'

type Evidence = Partial<NodeEvidence>

const silentFor = (silentMs: number): Evidence => ({
  silentMs,
  condition: silentMs < silentMsMax ? 'serving' : 'stalled',
})
const healthy = { region: 'a', condition: 'serving', silentMs: 0, isDraining: false, isReplaced: false } as const

/** Returns a function that runs a scenario of two nodes, and returns the time at which clients leave the write node. */
const setUp = () => {
  const detector = new FailureDetector()
  let nowMs = 0
  const judge = ([first, second]: readonly Evidence[]) =>
    detector.judge(
      [
        { ...healthy, id: 1, isWriteNode: true, ...first },
        { ...healthy, id: 2, isWriteNode: false, ...second },
      ],
      (nowMs += 100),
    )
  return (scenario: (ms: number) => readonly Evidence[]): number | undefined => {
    deepEqual([...judge([])], [1, 2])
    for (let ms = 0; ms < 70_000; ms += 100) if (!judge(scenario(ms)).has(1)) return ms
    return undefined
  }
}

test('a dead node is left at once, and a silent one at the threshold', () => {
  equal(
    setUp()(() => [{ condition: 'absent' }]),
    0,
  )
  equal(
    setUp()((ms) => [silentFor(ms)]),
    silentMsMax,
  )
})

test('a silent node is kept unless another one is doing better', () => {
  for (const other of [{ condition: 'absent' }, { isDraining: true }, { region: 'b' }] as const)
    equal(
      setUp()((ms) => [silentFor(ms), other]),
      undefined,
    )
  equal(
    setUp()((ms) => [silentFor(ms < 8_600 ? ms : 0), silentFor(ms < 8_000 ? ms - 600 : 0)]),
    undefined,
  )
  equal(
    setUp()((ms) => [silentFor(ms), silentFor(ms <= 8_000 ? ms : 0)]),
    9_000,
  )
})

test('a node that catches up after a stall is left only if that takes long', () => {
  equal(
    setUp()((ms) => [ms < 2_000 ? { condition: 'recovering' } : {}]),
    undefined,
  )
  equal(
    setUp()(() => [{ condition: 'recovering' }]),
    silentMsMax,
  )
})

test('repeated moves back off, until a minute has passed without one', () => {
  const run = setUp()
  const hang = () => run((ms) => [silentFor(ms)])
  deepEqual([hang(), hang(), hang(), hang(), hang()], [2_400, 2_400, 5_000, 10_000, 10_000])
  run(() => [])
  equal(hang(), 2_400)
})

test('clients follow the failover of another machine, but finish their transactions in a planned move', () => {
  equal(
    setUp()((ms) => [ms < 2_300 ? silentFor(ms) : { isReplaced: true }]),
    2_300,
  )
  equal(
    setUp()(() => [{ isReplaced: true }]),
    undefined,
  )
})
