import assert from 'node:assert/strict'
import { test } from 'node:test'
import { upcallSqlState } from '../../catalog/sql/builtins.ts'
import { SessionLockChanges, trackedLocksMax } from './session-locks.ts'

const notice = (message: string, name = 'allwrite.lock_taken') =>
  ({
    severity: 'NOTICE',
    sqlState: upcallSqlState,
    message,
    where: `PL/pgSQL function ${name}(integer) line 4 at RAISE`,
  }) as const

function call(locks: SessionLockChanges, key: number, change?: number): void {
  assert(locks.handleNotice(notice(`taken 1:${key}:f`)))
  if (change !== undefined) assert(locks.handleNotice(notice(`taken 1:${key}:f ${change}`)))
}

test('locks are unchanged only if the calls on each of them cancel out', () => {
  const reports: string[] = []
  const locks = new SessionLockChanges(({ effect }) => effect && reports.push(effect))
  call(locks, 1, 1)
  call(locks, 2, -1)
  assert(!locks.isUnchanged)
  call(locks, 1, -1)
  call(locks, 2, 1)
  assert.deepEqual(reports, ['locksChanged', 'locksRestored'])
  call(locks, 3, 0)
  assert(locks.isUnchanged)
})

test('each change of a count is reported, and so is the release of all locks', () => {
  const changes: unknown[] = []
  const locks = new SessionLockChanges(({ lockChange }) => lockChange && changes.push(lockChange))
  for (const change of [1, 0, undefined, -1]) call(locks, 7, change)
  locks.handleNotice(notice('taken 0:0:f'))
  assert.deepEqual(changes, [{ lock: '1:7:f', by: 1 }, { lock: '1:7:f', by: -1 }, 'none'])
})

test('an interrupted call counts as a change', () => {
  const locks = new SessionLockChanges(() => undefined)
  call(locks, 1)
  assert(!locks.isUnchanged)
})

test('more locks than can be tracked count as a change, and are reported once', () => {
  let reports = 0
  const locks = new SessionLockChanges(({ effect }) => effect && reports++)
  for (const change of [1, -1]) for (let key = 0; key <= trackedLocksMax; key++) call(locks, key, change)
  assert(!locks.isUnchanged)
  assert.equal(reports, 1)
})

test('the end of an upcall and a user’s notice are left to other handlers', () => {
  const locks = new SessionLockChanges(() => assert.fail())
  assert(!locks.handleNotice(notice('taken')))
  assert(!locks.handleNotice(notice('taken 1:1:f', 'mine')))
})
