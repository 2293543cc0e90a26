import { deepEqual, equal, ok } from 'node:assert/strict'
import { test } from 'node:test'
import { databaseId, firstDatabase, nodeId, position } from '../../core/ids.ts'
import { hashBytes, type Entry } from '../../core/writeset.ts'
import type { ReservationOptions } from '../contract.ts'
import { reservationExpiryMs, standingExpiryMs } from './reservation-tracker.ts'
import { backOffMs, drainMs, quietMs, runGapMsMax } from './standing-reservation.ts'
import { createTableReservations, type TableReservations } from './table-reservations.ts'
import { appendId, groupOf, makeRecord, packKey, reservationOf, settleTasks } from './testing/fixtures.ts'

const writeOf = (table: string) =>
  makeRecord({ keys: [packKey(table)], changes: { kind: 'inline', bytes: Buffer.alloc(0) } })
const ddl = makeRecord({ schemaChange: true })
const client = { hasClient: true } as const

/** Two nodes on one journal, with a manual clock. Node 1 runs the migrations. */
const setUp = () => {
  let timers: { readonly node: number; readonly at: number; readonly run: () => void }[] = []
  let now = 0
  const journal: Entry[] = []
  let delivered = 0
  /** The nodes that neither read the journal nor run timers. */
  const stopped = new Set<number>()
  const start = (node: number): TableReservations =>
    createTableReservations({
      node: nodeId(node),
      append: (scope) => Promise.resolve(position(journal.push(reservationOf(appendId(node, 1, 0), scope)))),
      whenApplied: () => Promise.resolve(),
      tableHash: (_database, table) => (table === 'new' ? undefined : packKey(table).subarray(0, hashBytes)),
      now: () => now,
      after(ms, run) {
        const timer = { node, at: now + ms, run }
        timers.push(timer)
        return () => void (timers = timers.filter((other) => other !== timer))
      },
      onReleased: () => undefined,
      listening: () => true,
      resume: () => undefined,
    })
  const [one, two] = [start(1), start(2)]
  const deliver = (): void => {
    for (let entry = journal[delivered]; entry !== undefined; entry = journal[delivered]) {
      const certified = { position: position(++delivered), entry, committed: [], own: undefined, byteLength: 1 }
      for (const [i, node] of [one, two].entries()) if (!stopped.has(i + 1)) node.see(certified)
    }
  }
  const pass = (ms: number): void => {
    for (const end = now + ms; ;) {
      deliver()
      const next = timers.filter(({ node, at }) => at <= end && !stopped.has(node)).sort((a, b) => a.at - b.at)[0]
      now = Math.max(now, next?.at ?? end)
      if (next === undefined) return
      timers = timers.filter((other) => other !== next)
      next.run()
    }
  }
  /** Requests a table. `waited` is false if the request was granted before the journal delivered anything. */
  const take = async (node: TableReservations, table = 'a', how: ReservationOptions = { mayStand: true }) => {
    const taken = node.take(firstDatabase, new Set([table]), new AbortController().signal, how)
    const waited = await Promise.race([taken.then(() => false), settleTasks(1).then(() => true)])
    deliver()
    const reservation = await taken
    ok(reservation)
    return { reservation, waited }
  }
  /** Runs short migrations on node 1, and returns whether the last one had to wait. */
  const migrate = async (ms: number, how?: ReservationOptions): Promise<boolean> => {
    for (const end = now + ms; ; pass(100)) {
      const { reservation, waited } = await take(one, 'a', how)
      equal(reservation.isStanding, !waited)
      reservation.release()
      deliver()
      if (now >= end) return waited
    }
  }
  const stand = async (): Promise<void> => equal(await migrate(quietMs + drainMs), false)
  return { one, two, journal, stopped, deliver, pass, take, migrate, stand, timers: () => timers.length }
}

test('a run of migrations stops waiting once records in flight have had time to arrive', async () => {
  const { migrate, pass } = setUp()
  equal(await migrate(quietMs + drainMs - 100), true)
  pass(100)
  equal(await migrate(0), false)
  equal(await migrate(20_000), false)
})

test('requests from outside explicit transactions start no standing reservation', async () => {
  const { two, migrate } = setUp()
  equal(await migrate(2_000, {}), true)
  equal(two.isHeld(writeOf('b'), client), false)
})

test('a write on another node ends the standing reservation without waiting for any timer', async () => {
  const { two, journal, deliver, stand, migrate } = setUp()
  await stand()
  const before = journal.length
  deepEqual([two.isHeld(writeOf('b'), client), two.isHeld(ddl), journal.length], [true, true, before + 1])
  deliver()
  deepEqual([two.isHeld(writeOf('b'), client), two.isHeld(ddl)], [false, false])
  equal(await migrate(backOffMs - 100), true)
  equal(await migrate(100 + drainMs), false)
})

test('the tables of an open migration stay reserved when the standing reservation ends', async () => {
  const { one, two, deliver, stand, take } = setUp()
  await stand()
  const { reservation } = await take(one)
  reservation.widen(new Set(['b']))
  two.isHeld(writeOf('c'), client)
  deliver()
  const held = (): boolean[] => ['a', 'b', 'c'].map((table) => two.isHeld(writeOf(table), client))
  deepEqual([held(), reservation.over, reservation.isStanding], [[true, true, false], false, false])
  reservation.release()
  deliver()
  deepEqual(held(), [false, false, false])
})

test('another node gets its own reservation without waiting for any timer', async () => {
  const { one, two, stand, take } = setUp()
  await stand()
  await take(two, 'b')
  deepEqual([one.isHeld(writeOf('b'), client), two.isHeld(writeOf('a'), client)], [true, false])
})

test('a write from another node in the journal prevents or ends the standing reservation', async () => {
  for (const ms of [0, quietMs + drainMs]) {
    const { two, journal, deliver, migrate } = setUp()
    await migrate(ms)
    journal.push(groupOf(appendId(2, 1, 0), [ddl]))
    deliver()
    equal(await migrate(2_000), true)
    equal(two.isHeld(writeOf('b'), client), false)
  }
})

test('the owner, other databases and the agents’ own records are not delayed', async () => {
  const { one, two, journal, stand, migrate } = setUp()
  await stand()
  const database = databaseId(7)
  const held = [one.isHeld(ddl, client), two.isHeld(writeOf('b'), { ...client, database }), two.isHeld(writeOf('b'))]
  deepEqual(held, [false, false, false])
  journal.push({ ...groupOf(appendId(2, 1, 0), [ddl]), database }, groupOf(appendId(2, 1, 1), [writeOf('b')]))
  equal(await migrate(500), false)
})

test('a dead owner delays the database for one second, and its named tables as long as any reservation', async () => {
  const { one, two, stopped, pass, stand, take } = setUp()
  await stand()
  await take(one)
  stopped.add(1)
  const held = (): boolean[] => ['a', 'b'].map((table) => two.isHeld(writeOf(table), client))
  pass(standingExpiryMs - 1)
  deepEqual(held(), [true, true])
  pass(1)
  deepEqual(held(), [true, false])
  pass(reservationExpiryMs - standingExpiryMs)
  deepEqual(held(), [false, false])
})

test('after a stall, the owner waits again for records in flight', async () => {
  const { stopped, pass, stand, migrate } = setUp()
  await stand()
  stopped.add(1)
  pass(standingExpiryMs)
  stopped.delete(1)
  equal(await migrate(drainMs - 100), true)
  equal(await migrate(100), false)
})

test('a migration that reserves all tables releases other databases when it ends', async () => {
  const { one, two, deliver, stand, take, migrate } = setUp()
  await stand()
  const { reservation } = await take(one, 'new')
  reservation.release()
  deliver()
  equal(two.isHeld(writeOf('b'), { ...client, database: databaseId(7) }), false)
  equal(await migrate(0), false)
})

test('the standing reservation ends after the run and leaves no timer', async () => {
  const { two, pass, stand, timers } = setUp()
  await stand()
  pass(runGapMsMax)
  deepEqual([two.isHeld(writeOf('b'), client), timers()], [false, 0])
})
