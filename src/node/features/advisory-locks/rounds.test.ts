import { deepEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { nodeId } from '../../../core/ids.ts'
import type { KeyChanges, UpcallResponder } from '../../feature-api.ts'
import { createLockCache } from './lock-cache.ts'
import type { LockRows } from './lock-rows.ts'
import { applyLockUpdate, freeLock, type NodeLockRequest } from './lock-state.ts'
import { createRounds } from './rounds.ts'

/** Returns the answers to a try-lock that arrives while its node gives up the lock, which no session uses. */
async function answersTo(shared: boolean, waiting: NodeLockRequest[]): Promise<boolean[]> {
  const [node, id, now] = [nodeId(1), '1 7', () => 0]
  const locks = createLockCache(node, now)
  const lock = locks.of(id)
  lock.state = { ...freeLock, holders: [node], waiting }
  lock.leaving = waiting.length === 0
  const answers: boolean[] = []
  const upcall = { answer: (granted: boolean): void => void answers.push(granted) } as UpcallResponder
  lock.requests.add({
    id,
    shared,
    tries: true,
    pid: 1,
    upcall,
    since: 0,
    published: false,
    connection: undefined,
    needsListing: false,
    requireConfirmation: () => Promise.resolve(),
  })
  const rows: Pick<LockRows, 'users' | 'move'> = {
    users: () => Promise.resolve(new Map()),
    move: (moves) => Promise.resolve(new Map([[id, applyLockUpdate(lock.state, moves.get(id)!)]])),
  }
  const services = { changes: { at: 0 } as KeyChanges, whenApplied: () => Promise.resolve(), onMore: () => undefined }
  await createRounds({
    node,
    locks,
    now,
    isOpen: () => true,
    orphanInterrupted: () => Promise.resolve(false),
    ...services,
  }).exchange(rows as LockRows)
  return answers
}

test('a try-lock succeeds while its node releases the unused lock', async () => {
  deepEqual(await answersTo(false, []), [true])
})

test('a try-lock yields to the request of another node only if their modes conflict', async () => {
  deepEqual(await answersTo(true, [{ node: 2, shared: true, tries: false }]), [true])
  deepEqual(await answersTo(true, [{ node: 2, shared: false, tries: false }]), [false])
  deepEqual(await answersTo(false, [{ node: 2, shared: true, tries: false }]), [false])
})
