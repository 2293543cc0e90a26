import { deepEqual, equal } from 'node:assert/strict'
import { test } from 'node:test'
import { fc } from '../../core/testing/property.ts'
import { goneMsMin } from '../../liveness/silence.ts'
import { Reachability, type Peer } from './reachability.ts'

/** Returns true if the connections of one machine do not reach the other. */
type IsCut = (from: number, to: number) => boolean

/** Returns the view of each machine, after these cuts have lasted for some seconds. */
function viewsOf(count: number, isCut: IsCut, now?: () => number): Reachability[] {
  const machines = Array.from({ length: count }, (_, machine) => machine)
  const peerOf = (own: number, machine: number): Peer => ({
    entry: { machine },
    isOutOfReach: isCut(own, machine),
    unansweredMs: isCut(own, machine) ? goneMsMin : 0,
    unanswered: isCut(own, machine)
      ? undefined
      : machines.map((to) => (to !== machine && isCut(machine, to) ? goneMsMin : 0)),
  })
  const peersOf = (own: number): Peer[] => machines.flatMap((other) => (other === own ? [] : peerOf(own, other)))
  return machines.map((own) => new Reachability(() => ({ own, peers: peersOf(own) }), now))
}

const verdictsOf = (views: readonly Reachability[]) => views.map(({ isPartitioned, gone }) => [isPartitioned, ...gone])

test('a machine that loses both others is partitioned, and gone for them', () => {
  deepEqual(verdictsOf(viewsOf(3, (...pair) => pair.includes(0))), [[true], [false, 0], [false, 0]])
  deepEqual(verdictsOf(viewsOf(3, (_, to) => to === 0)), [[true], [false, 0], [false, 0]])
})

test('a cut between two machines decides nothing', () => {
  deepEqual(verdictsOf(viewsOf(3, (...pair) => !pair.includes(2))), [[false], [false], [false]])
  deepEqual(verdictsOf(viewsOf(2, () => true)), [[false], [false]])
})

test('whatever the cuts, a machine that is gone for another knows that it is partitioned', async () => {
  const cuts = fc.array(fc.boolean(), { minLength: 36, maxLength: 36 })
  await fc.assert(
    fc.property(fc.integer({ min: 2, max: 6 }), cuts, (count, isCut) => {
      const views = viewsOf(count, (from, to) => isCut[6 * from + to]!)
      return views.flatMap(({ gone }) => gone).every((machine) => views[machine]!.isPartitioned)
    }),
  )
})

test('a machine stays partitioned until the others have withdrawn their verdict', () => {
  let nowMs = 0
  const [view] = viewsOf(
    3,
    () => nowMs === 0,
    () => nowMs,
  )
  for (nowMs of [0, 900, 1_000]) equal(view!.isPartitioned, nowMs < 1_000)
})
