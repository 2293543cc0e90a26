import { deepEqual, equal, ok } from 'node:assert/strict'
import { test } from 'node:test'
import { AllwriteError } from '../../core/errors.ts'
import { firstDatabase, nodeId, position } from '../../core/ids.ts'
import type { ReservationScope } from '../../core/writeset.ts'
import { exclusivePeriodMs, scopesOverlap } from './reservation-tracker.ts'
import { appendId, reservationOf, makeRecord, settleTasks } from './testing/fixtures.ts'
import { createReservationManager, createTableReservations, reservationMsMax } from './table-reservations.ts'

const own = nodeId(1)
const hashOf = (name: string): Uint8Array => new Uint8Array(8).fill(name.charCodeAt(0))

/** Sets up node 1. The test acts as the journal and advances the clock. */
const setUp = (full = false) => {
  let timers: { at: number; run: () => void }[] = []
  let now = 0
  const asked: ReservationScope[] = []
  const waited: number[] = []
  const kept: number[] = []
  const turns = createReservationManager({
    node: own,
    append(scope) {
      asked.push(scope)
      return full ? Promise.reject(new AllwriteError('journal_full', 'full')) : Promise.resolve(position(1))
    },
    whenApplied(at) {
      waited.push(at)
      return Promise.resolve()
    },
    tableHash: (name) => (name === 'schema' ? undefined : hashOf(name)),
    isFree: (scope) => !scopesOverlap(scope, hashOf('wanted elsewhere')),
    now: () => now,
    after(ms, run) {
      const timer = { at: now + ms, run }
      timers.push(timer)
      return () => {
        timers = timers.filter((other) => other !== timer)
      }
    },
    onReleased: (_tables, ms) => kept.push(ms),
  })
  return {
    turns,
    asked,
    waited,
    kept,
    take: (...tables: string[]) => turns.take(new Set(tables), new AbortController().signal),
    pass: (ms: number): void => {
      for (const end = now + ms; ;) {
        const next = timers.filter(({ at }) => at <= end).sort((a, b) => a.at - b.at)[0]
        now = next?.at ?? end
        if (next === undefined) return
        timers = timers.filter((other) => other !== next)
        next.run()
      }
    },
    get timers() {
      return timers.length
    },
  }
}

test('a reservation begins when the journal grants it and all earlier entries are applied', async () => {
  const { turns, take, asked, waited } = setUp()
  const taken = take('a', 'schema')
  await settleTasks()
  turns.changed([nodeId(2)], position(4))
  await settleTasks()
  deepEqual([asked, waited], [[hashOf('a')], []])
  turns.changed([own], position(5))
  const turn = await taken
  deepEqual([turn?.over, turn?.spent], [false, false])
  deepEqual(waited, [5])
})

test('a request without a known table reserves all tables, and tables can be added later', async () => {
  const { turns, take, asked } = setUp()
  const taken = take('schema')
  await settleTasks()
  turns.changed([own], position(5))
  const turn = await taken
  turn?.widen(new Set(['a']))
  turn?.widen(new Set(['b']))
  deepEqual(asked, ['all', hashOf('a'), Uint8Array.from([...hashOf('a'), ...hashOf('b')])])
})

test('a reservation is renewed until its time limit and is released only once', async () => {
  const bench = setUp()
  const { turns, take, asked, pass, kept } = bench
  const taken = take('a')
  await settleTasks()
  turns.changed([own], position(5))
  const turn = await taken
  pass(2_000)
  ok(asked.length >= 3, 'asked again')
  pass(2 * reservationMsMax)
  const often = asked.length
  pass(reservationMsMax)
  equal(asked.length, often)
  turns.changed([], position(9))
  deepEqual([turn?.over, turn?.spent], [true, true])
  turn?.release()
  turn?.release()
  deepEqual([asked.length, asked.at(-1), kept.length, bench.timers], [often + 1, 'none', 1, 0])
})

test('a reservation with its own time limit outlasts the default one and does not queue behind local sessions', async () => {
  const { turns, take, pass } = setUp()
  const usual = take('a')
  await settleTasks()
  turns.changed([own], position(5))
  await usual
  const taken = turns.take(new Set(['a', 'b']), new AbortController().signal, { msMax: 3 * reservationMsMax })
  await settleTasks()
  turns.changed([own], position(99))
  const long = await taken
  pass(2 * reservationMsMax)
  deepEqual([(await usual)?.over, long?.over], [true, false])
  pass(2 * reservationMsMax)
  deepEqual([long?.over, long?.spent], [true, true])
})

test('sessions on one node get their reservations one after another', async () => {
  const { turns, take, asked } = setUp()
  const first = take('a')
  const second = take('b')
  await settleTasks()
  equal(asked.length, 1)
  turns.changed([own], position(5))
  ;(await first)?.release()
  turns.changed([], position(6))
  await settleTasks()
  deepEqual(asked, [hashOf('a'), 'none', hashOf('b')])
  turns.changed([own], position(7))
  ok(await second)
})

test('during a long reservation, another local session can reserve uncontended tables', async () => {
  const { turns, take, asked, pass } = setUp()
  const [long, same, , other] = [take('a'), take('a'), take('wanted elsewhere'), take('b')]
  turns.changed([own], position(5))
  await long
  pass(exclusivePeriodMs)
  turns.changed([own], position(6))
  const beside = await other
  deepEqual(asked.at(-1), Uint8Array.from([...hashOf('a'), ...hashOf('b')]))
  beside?.release()
  await settleTasks()
  deepEqual([asked.at(-1), beside?.over, (await long)?.over], [hashOf('a'), true, false])
  ;(await long)?.release()
  ok(await same)
})

test('a request that times out, is cancelled or is rejected gets no reservation and does not block others', async () => {
  for (const end of ['time', 'cancel', 'refused'] as const) {
    const bench = setUp(end === 'refused')
    const cancel = new AbortController()
    const taken = bench.turns.take(new Set(['a']), cancel.signal)
    const next = bench.take('b')
    await settleTasks()
    if (end === 'cancel') cancel.abort()
    else bench.pass(9_999)
    await settleTasks()
    bench.pass(1)
    equal(await taken, undefined)
    await settleTasks()
    equal(bench.asked.at(1), 'none')
    if (end !== 'cancel') equal(await next, undefined)
  }
})

test('a node with cluster-wide table locks delays no transactions, because the reservation owner may be waiting for them', () => {
  let resumed = 0
  const turns = createTableReservations({
    node: own,
    append: () => Promise.resolve(position(1)),
    whenApplied: () => Promise.resolve(),
    tableHash: () => undefined,
    now: () => 0,
    after: () => () => undefined,
    onReleased: () => undefined,
    listening: () => true,
    resume: () => (resumed += 1),
  })
  const entry = reservationOf(appendId(2, 1, 1), 'all')
  turns.see({ position: position(1), entry, committed: [], own: undefined, byteLength: 1 })
  const record = makeRecord()
  equal(turns.isHeld(record), true)
  resumed = 0
  turns.tablesLocked(firstDatabase, true)
  deepEqual([turns.isHeld(record), resumed], [false, 1])
  turns.tablesLocked(firstDatabase, false)
  equal(turns.isHeld(record), true)
  turns.close()
})
