import { deepEqual, equal, ok, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { fc } from '../../core/testing/property.ts'
import { advance, hold, recordOf, requiredVersion, unhold, type VersionRecord } from './version-record.ts'

const view = { self: 1, machines: [1, 2], offerOf: () => 4, storedVersion: 3 }

test('a registry that an earlier release wrote has version 3', () => {
  deepEqual(recordOf({}), { current: 3 })
})

test('the version does not start to rise if it is held, or a machine offers no higher one', () => {
  const record = { current: 3 }
  for (const offer of [0, 3]) equal(advance(record, { ...view, offerOf: (m) => (m === 2 ? offer : 4) }), record)
  deepEqual(advance(hold(record), view), { current: 3, isHeld: true })
  deepEqual(advance(unhold(hold(record)), view), { current: 3, rising: { target: 4, prepared: [] } })
})

test('a version that is rising cannot be held', () => {
  throws(() => hold(advance({ current: 3 }, view)), /already rising to 4/)
})

test('if the last unprepared machine is removed, the version rises', () => {
  const record = { current: 3, rising: { target: 4, prepared: [1] } }
  equal(advance(record, { ...view, storedVersion: 4 }), record)
  deepEqual(advance(record, { ...view, storedVersion: 4, machines: [1] }), { current: 4 })
})

interface Machine {
  versionMax: number
  storedVersion: number
  /** The offer that the others last received, which may be outdated. */
  offer: number
}

const actions = [
  'upgrade',
  'upgrade',
  'rollBack',
  'report',
  'report',
  'store',
  'advance',
  'advance',
  'hold',
  'unhold',
  'join',
] as const

/** Models machines that upgrade, go back, join and take the protocol's steps in any order. */
function createModel() {
  const fresh = (): Machine => ({ versionMax: 3, storedVersion: 3, offer: 0 })
  const machines = [fresh(), fresh()]
  let record: VersionRecord = { current: 3 }
  const act = (action: (typeof actions)[number], self: number): void => {
    const machine = machines[self]!
    if (action === 'upgrade') machine.versionMax = 4
    if (action === 'rollBack' && machine.storedVersion === 3) machine.versionMax = 3
    if (action === 'report') machine.offer = machine.versionMax
    // The previous release admits any machine, and takes none of the steps.
    if (action === 'join' && machines.length < 4 && (machine.versionMax === 3 || requiredVersion(record) === 3))
      machines.push(fresh())
    if (machine.versionMax === 3) return
    if (action === 'store') machine.storedVersion = requiredVersion(record)
    if (action === 'hold' && record.rising === undefined) record = hold(record)
    if (action === 'unhold') record = unhold(record)
    const offerOf = (other: number) => machines[other]!.offer
    if (action === 'advance') record = advance(record, { ...machine, self, machines: [...machines.keys()], offerOf })
  }
  return { machines, act, record: () => record }
}

test('in any order of upgrades and rollbacks, no machine can run a release below the cluster version', async () => {
  const steps = fc.array(fc.tuple(fc.constantFrom(...actions), fc.nat(11)), { maxLength: 80 })
  await fc.assert(
    fc.property(steps, (schedule) => {
      const { machines, act, record } = createModel()
      for (const [action, at] of schedule) {
        act(action, at % machines.length)
        const { current, isHeld } = record()
        ok(machines.every(({ storedVersion, versionMax }) => Math.min(storedVersion, versionMax) >= current))
        if (isHeld)
          ok(
            machines.every(({ storedVersion }) => storedVersion === current),
            'a held version allows a rollback',
          )
      }
      for (const action of ['upgrade', 'report', 'unhold', 'advance', 'store', 'advance'] as const)
        for (const self of machines.keys()) act(action, self)
      deepEqual(record(), { current: 4 }, 'once all machines are upgraded, the version rises')
    }),
    { numRuns: 2_000 },
  )
})
