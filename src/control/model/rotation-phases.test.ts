import assert from 'node:assert/strict'
import { test } from 'node:test'
import { advance, begin, isExposed, keysInPhase, nextStep, phases, recordOutcome } from './rotation-phases.ts'
import type { Phase, RotationRecord, Step } from './rotation-phases.ts'

interface World {
  readonly record: RotationRecord | undefined
  readonly machines: readonly number[]
  /** The last phase that each machine has executed. It may have crashed before it confirmed that. */
  readonly entered: Readonly<Record<number, Phase>>
}

const all = [1, 2, 3]

/** Returns the states after each possible event: a step, a failure, a repeated or late confirmation, a removal, or a new command. */
function successorsOf({ record, machines, entered }: World): readonly World[] {
  const due = record && nextStep(record, machines)
  const executed = machines.flatMap((machine) =>
    phases.slice(0, phases.indexOf(entered[machine]!) + 1).map((phase): Step => ({ id: 'a', phase, machine })),
  )
  const records = [
    advance(record, machines),
    record && begin(record, 'a', machines),
    ...executed.map((step) => recordOutcome(record, step, machines)),
    ...(due ? [recordOutcome(record, due, machines, 'the disk is full')] : []),
  ]
  const smaller = machines.length > 1 ? machines.map((gone) => machines.filter((one) => one !== gone)) : []
  return [
    ...records.map((next) => ({ record: next, machines, entered })),
    ...smaller.map((left) => ({ record, machines: left, entered })),
    ...(due ? [{ record, machines, entered: { ...entered, [due.machine]: due.phase } }] : []),
  ]
}

test('in every reachable state the machines accept each other, and at the end none accepts the old keys', () => {
  const entered = { 1: 'distribute', 2: 'distribute', 3: 'distribute' } as const
  const first: World = { record: begin(undefined, 'a', all), machines: all, entered }
  const reached = new Map([[JSON.stringify(first), first]])
  const finalSizes = new Set<number>()
  for (const [name, world] of reached) {
    const keys = world.machines.map((machine) => keysInPhase(world.entered[machine]!, 'old', 'new'))
    for (const { presented } of keys)
      for (const peer of keys) assert([peer.presented, peer.other].includes(presented), name)
    const successors = successorsOf(world)
    for (const next of successors) reached.set(JSON.stringify(next), next)
    if (world.record === undefined) {
      for (const one of keys) assert.deepEqual(one, { presented: 'new', other: undefined }, name)
      finalSizes.add(keys.length)
      continue
    }
    const progressOf = ({ record, entered: now }: World): string =>
      JSON.stringify([record?.phase, record?.confirmed, now])
    assert(
      successors.some((next) => progressOf(next) !== progressOf(world)),
      `stuck in ${name}`,
    )
  }
  assert.deepEqual(finalSizes, new Set([1, 2, 3]))
})

test('a new command replaces a rotation only while no machine trusts its keys', () => {
  const first = begin(undefined, 'a', all)
  const second = begin({ ...first, confirmed: [1] }, 'b', all)
  assert.deepEqual([second.id, second.confirmed], ['b', []])
  assert.equal(recordOutcome(second, { id: 'a', phase: 'distribute', machine: 1 }, all), second)
  for (const phase of phases.slice(1)) assert.equal(begin({ ...first, phase }, 'b', all).id, 'a')
})

test('a failed step stays due, and its problem disappears when it succeeds', () => {
  const record = begin(undefined, 'a', all)
  const step = nextStep(record, all)!
  const failed = recordOutcome(record, step, all, 'the disk is full')!
  assert.deepEqual([nextStep(failed, all), failed.problem?.message], [step, 'the disk is full'])
  assert.deepEqual(recordOutcome(failed, step, all), { ...record, confirmed: [1] })
})

test('the new keys are exposed if a machine that received them was removed', () => {
  const record = begin(undefined, 'a', all)
  assert.deepEqual([isExposed(record, all), isExposed(record, [1, 3])], [false, true])
})
