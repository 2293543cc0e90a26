import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setImmediate as tick } from 'node:timers/promises'
import { position } from '../../core/ids.ts'
import { renewMs } from '../coordination/advisory-requests.ts'
import { BackendReservation, durationMsMax, idleDdlMsMax, stalledMsMax } from './table-reservation.ts'

const setUp = (mayStall = false) => {
  let nowMs = 1_000
  let timer: (() => void) | undefined
  const log: string[] = []
  const state = { idleSince: undefined as number | undefined, blockers: [] as number[] }
  const done = (): Promise<void> => Promise.resolve()
  const reservation = new BackendReservation(
    {
      requests: {
        send({ tables, all }) {
          const number = log.push(all ? 'all' : tables.map(({ name }) => name).join())
          return { number, acknowledged: done(), release: () => void log.push(`release ${number}`) }
        },
      },
      reserved: {
        delayingStatement: () => [],
        finished() {},
        setBlockers() {},
        waitFor: done,
        waitForMigrations: done,
      },
      owners: new Map(),
      acquiring: new Map(),
      findTable: (name) => ({ schema: 'public', name }),
      isAlone: () => false,
      idleSince: () => state.idleSince,
      blockersOf: () => Promise.resolve(state.blockers),
      whenApplied: done,
      remoteWritesSettled: done,
      read: () => position(1),
      now: () => nowMs,
      after(_ms, run) {
        timer = run
        return () => (timer = undefined)
      },
    },
    7,
    mayStall,
  )
  /** Returns the time until the reservation ends by itself, in ms. */
  const lifetime = async (): Promise<number> => {
    const sinceMs = nowMs
    while (!reservation.isExhausted) {
      nowMs += renewMs
      timer?.()
      await tick()
    }
    return nowMs - sinceMs
  }
  return { reservation, log, state, lifetime, now: () => nowMs }
}

test('each table is requested once, and again for DDL, until the release', async () => {
  const { reservation, log } = setUp()
  await reservation.acquire(['a'], { drain: true })
  assert.equal(reservation.acquire(['a'], { drain: true }), undefined)
  await reservation.acquire(['a', 'b'], { drain: true })
  await reservation.acquire(['a'], { drain: true, ddl: true })
  await reservation.acquire('all', { drain: false, ddl: true })
  assert.equal(reservation.acquire(['c'], { drain: true }), undefined)
  reservation.release()
  assert.deepEqual(log, ['a', 'b', 'a', 'all', 'release 1', 'release 2', 'release 3', 'release 4'])
})

for (const [owner, limitMs, { ddl = false, mayStall = false, idle = false, blocked = false }] of [
  ['works', durationMsMax, {}],
  ['idles', stalledMsMax, { idle: true }],
  ['idles after DDL', idleDdlMsMax, { idle: true, ddl: true }],
  ['waits for a lock', stalledMsMax, { blocked: true, ddl: true }],
  ['may stall', durationMsMax, { blocked: true, mayStall: true }],
] as [string, number, { ddl?: true; mayStall?: true; idle?: true; blocked?: true }][])
  test(`if its owner ${owner}, a reservation ends after ${limitMs} ms and is not granted again`, async () => {
    const { reservation, log, state, lifetime, now } = setUp(mayStall)
    await reservation.acquire(['a'], { drain: false, ddl })
    if (idle) state.idleSince = now()
    if (blocked) state.blockers = [8]
    assert.equal(await lifetime(), Math.ceil(limitMs / renewMs) * renewMs)
    assert.equal(reservation.acquire(['b'], { drain: false }), undefined)
    assert.deepEqual(log, ['a', 'release 1'])
  })
