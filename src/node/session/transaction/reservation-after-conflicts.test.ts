import { deepEqual, equal } from 'node:assert/strict'
import { test } from 'node:test'
import type { Conflict, NodeApi, ReservedScope } from '../../contract.ts'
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

/** Creates a fake node that logs the requests for reservations. */
const setUp = (isSecondary = false) => {
  const log: string[] = []
  const state = {
    isExhausted: false,
    acquire: (tables: ReservedScope): Promise<void> | undefined => void log.push(`take ${String(tables)}`),
    release: () => void log.push('release'),
  }
  const nodeApi = { isSecondary, createReservation: () => state } as unknown as NodeApi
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
  equal(await lose('b'), true)
  wanted.release()
  deepEqual(log, ['take a', 'take a,b', 'release'])
})

test('DDL that loses only to other DDL reserves all tables', async () => {
  const { lose, loseOften, log } = setUp()
  await loseOften('schema')
  await lose('schema')
  deepEqual(log, ['take all'])
})

test('a cancel ends the wait for a reservation', async () => {
  const { wanted, state } = setUp()
  const cancel = new AbortController()
  state.acquire = () => new Promise(() => setImmediate(() => cancel.abort()))
  await wanted.recordConflict(lostBy('a'), cancel.signal, { schemaChange: true, triedMs: longAttemptMs })
  equal(cancel.signal.aborted, true)
})

test('DDL that loses after using a whole reservation gets no other, so writers wait only once', async () => {
  const { lose, loseOften, log, state } = setUp()
  await loseOften('a')
  await lose('a')
  state.isExhausted = true
  equal(await lose('a'), false)
  equal(await lose('b'), false)
  deepEqual(log, ['take a'])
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
  const { lose, log } = setUp(true)
  for (let i = 0; i < 50; i++) equal(await lose('a', { schemaChange: false, triedMs: 60_000 }), false)
  deepEqual(log, [])
  const ddl = setUp(true)
  await ddl.loseOften('a')
  equal(await ddl.lose('a'), true)
})
