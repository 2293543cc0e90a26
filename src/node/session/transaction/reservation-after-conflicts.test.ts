import { deepEqual, equal } from 'node:assert/strict'
import { test } from 'node:test'
import type { Conflict, NodeApi, TableReservation } from '../../contract.ts'
import {
  longAttemptMs,
  ddlConflictsMax,
  rowConflictsMax,
  StatementReservation,
  type LostAttempt,
} from './reservation-after-conflicts.ts'

const lostBy = (table: string): Conflict => ({
  table,
  key: undefined,
  winner: undefined,
  position: undefined,
  reason: 'certification',
})

/** Creates a fake node that grants reservations if `gives`, and logs the requests. */
const setUp = (gives = true, isSecondary = false) => {
  const log: string[] = []
  const state = { over: false, spent: false }
  const reservation: TableReservation = {
    get over() {
      return state.over
    },
    get spent() {
      return state.spent
    },
    widen: (tables) => void log.push(`widen ${[...tables].join()}`),
    release: () => void log.push('release'),
  }
  const nodeApi = {
    isSecondary,
    reserveTables: (tables: ReadonlySet<string>) => {
      log.push(`take ${[...tables].join()}`)
      state.over = false
      return Promise.resolve(gives ? reservation : undefined)
    },
  } as unknown as NodeApi
  const wanted = new StatementReservation(nodeApi, 1)
  const lose = (table: string, loss: LostAttempt = { schemaChange: true, triedMs: 0 }): Promise<boolean> =>
    wanted.recordConflict(lostBy(table), new AbortController().signal, loss)
  const loseOften = async (table: string): Promise<void> => {
    for (let i = 1; i < ddlConflictsMax; i++) equal(await lose(table), false)
  }
  return { wanted, lose, loseOften, log, state }
}

test('a reservation is requested after several lost attempts, for the tables that caused them', async () => {
  const { wanted, lose, loseOften, log } = setUp()
  await loseOften('a')
  equal(await lose(''), true)
  equal(await lose('a'), true)
  equal(await lose('b'), true)
  wanted.release()
  wanted.release()
  deepEqual(log, ['take a', 'widen a,b', 'release'])
})

test('an expired reservation is requested again, and retries continue if none is granted', async () => {
  const { lose, loseOften, log, state } = setUp()
  await loseOften('a')
  await lose('a')
  state.over = true
  equal(await lose('a'), true)
  deepEqual(log, ['take a', 'release', 'take a'])
  const refused = setUp(false)
  await refused.loseOften('a')
  equal(await refused.lose('a'), false)
  refused.wanted.release()
  deepEqual(refused.log, ['take a'])
})

test('DDL that loses after using a whole reservation gets no other, so writers wait only once', async () => {
  const { lose, loseOften, log, state } = setUp()
  await loseOften('a')
  await lose('a')
  state.spent = true
  equal(await lose('a'), false)
  equal(await lose('b'), false)
  deepEqual(log, ['take a', 'release'])
})

test('a row change requests a reservation later than DDL, a long one immediately, and neither for all tables', async () => {
  const short = { schemaChange: false, triedMs: 0 }
  const { lose, log } = setUp()
  for (let i = 1; i < rowConflictsMax; i++) equal(await lose('a', short), false)
  equal(await lose('a', short), true)
  deepEqual(log, ['take a'])
  const long = setUp()
  equal(await long.lose('', { ...short, triedMs: longAttemptMs }), false)
  equal(await long.lose('b', { ...short, triedMs: longAttemptMs }), true)
  deepEqual(long.log, ['take b'])
})

test('a secondary region reserves tables for DDL, but never for a row change', async () => {
  const { lose, log } = setUp(true, true)
  for (let i = 0; i < 50; i++) equal(await lose('a', { schemaChange: false, triedMs: 60_000 }), false)
  deepEqual(log, [])
  const ddl = setUp(true, true)
  await ddl.loseOften('a')
  equal(await ddl.lose('a'), true)
})
