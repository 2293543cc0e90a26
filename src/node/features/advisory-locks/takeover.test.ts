import assert from 'node:assert/strict'
import { test } from 'node:test'
import { orphanHolder, parkedHolder } from '../../../core/write-nodes.ts'
import { fc } from '../../../core/testing/property.ts'
import { revoke } from './gone-proxies.ts'
import {
  applyLockUpdate,
  atLeast,
  freeLock,
  heldStrength,
  isConfirmed,
  removeDeadNode,
  strengthOf,
  type Acquirer,
  type Destination,
  type Listing,
  type LockState,
} from './lock-state.ts'
import { parseClaim, takeOver } from './takeover.ts'

const session = (connection: string, shared = false): Acquirer => ({ connection, shared, needsListing: true })
const acquire = (state: LockState, node: number, one: Acquirer): LockState =>
  applyLockUpdate(state, { node, wants: strengthOf(one), confirms: [one] })
const pass = (state: LockState, { connection, shared }: Acquirer, to: Destination): LockState =>
  takeOver('1 7', state, parseClaim(`${connection}=1:7:${shared ? 't' : 'f'}`), to)

test('a session takes its lock to another node ahead of all waiters, even after its node has restarted', () => {
  const waitedFor = acquire(acquire(freeLock, 1, session('a')), 3, session('b'))
  for (const state of [waitedFor, removeDeadNode(waitedFor, 1)]) {
    const parked = pass(state, session('a'), { node: parkedHolder })
    assert.deepEqual(parked.holders, [parkedHolder])
    const resumed = pass(parked, session('a'), { node: 2, connection: 'a2' })
    assert(isConfirmed(resumed, 2, session('a2')))
    assert.deepEqual([resumed.holders, resumed.waiting.length], [[2], 1])
  }
})

test('a waiter gets the lock if its holder’s pool frees it, or does not park it in time', () => {
  const state = removeDeadNode(acquire(acquire(freeLock, 1, session('a')), 3, session('b')), 1)
  assert.deepEqual(takeOver('1 7', state, parseClaim('a='), { node: parkedHolder }).holders, [3])
  assert.deepEqual(removeDeadNode(state, orphanHolder).holders, [3])
})

test('a waiter gets the lock of a proxy that is gone, unless another session has acquired it since', () => {
  const held = acquire(acquire(freeLock, 1, session('a')), 3, session('b'))
  const isGone = ({ connection }: Listing): boolean => connection === 'a'
  assert.deepEqual([revoke(held, isGone).holders, revoke(held, isGone).listings], [[3], []])
  const passedOn = applyLockUpdate(held, { node: 1, wants: 'none', confirms: [session('c')] })
  assert.equal(revoke(passedOn, isGone), passedOn)
  const shared = acquire(acquire(freeLock, 1, session('a', true)), 1, session('c', true))
  assert.deepEqual(acquire(revoke(shared, isGone), 3, session('b')).holders, [1])
})

test('the move that obtains a free lock lists its session', () => {
  const state = applyLockUpdate(freeLock, { node: 1, wants: 'exclusive', requests: [session('a'), session('b')] })
  assert.deepEqual([isConfirmed(state, 1, session('a')), isConfirmed(state, 1, session('b'))], [true, false])
})

interface Holder {
  readonly acquirer: Acquirer
  readonly node: number
  /** True if its backend is gone, while its client still relies on the lock. */
  isLost: boolean
  /** True if another session has acquired the lock in a conflicting mode since. */
  isOvertaken: boolean
}

test('a session resumes only if no other has had its lock, and never shares it with a conflicting one', async () => {
  const event = fc.record({
    node: fc.integer({ min: 1, max: 3 }),
    pick: fc.nat(),
    what: fc.constantFrom('shared', 'exclusive', 'unlock', 'lose', 'round', 'restart', 'expire', 'park', 'resume'),
  })
  await fc.assert(
    fc.property(fc.array(event, { maxLength: 120, size: 'max' }), (events) => {
      let state = freeLock
      const holders = new Set<Holder>()
      const conflicting = ({ shared }: Acquirer) => [...holders].filter(({ acquirer }) => !(shared && acquirer.shared))
      const use = (acquirer: Acquirer, node: number): void => {
        assert(atLeast(heldStrength(state, node), strengthOf(acquirer)))
        for (const other of conflicting(acquirer)) other.isOvertaken = true
        assert(conflicting(acquirer).every(({ isLost }) => isLost))
        holders.add({ acquirer, node, isLost: false, isOvertaken: false })
      }
      for (const [index, { node, pick, what }] of events.entries()) {
        const one = [...holders][pick % holders.size]
        const here = [...holders].filter((holder) => holder.node === node && !holder.isLost)
        if (what === 'shared' || what === 'exclusive') {
          const acquirer = { ...session(`c${index}`, what === 'shared'), needsListing: pick % 4 > 0 }
          const hasServerLock = !conflicting(acquirer).some((other) => here.includes(other))
          const confirms = hasServerLock ? [acquirer] : []
          state = applyLockUpdate(state, { node, wants: what, confirms, requests: [acquirer] })
          if (hasServerLock && isConfirmed(state, node, acquirer)) use(acquirer, node)
        } else if (what === 'round') {
          const uses = here.length === 0 ? 'none' : strengthOf(here[0]!.acquirer)
          state = applyLockUpdate(state, { node, uses, wants: 'none' })
        } else if (what === 'restart') {
          for (const holder of here) holder.isLost = true
          state = removeDeadNode(state, node)
        } else if (what === 'expire') state = removeDeadNode(state, pick % 2 === 0 ? orphanHolder : parkedHolder)
        else if (one && what === 'unlock') holders.delete(one)
        else if (one && (what === 'lose' || what === 'park')) {
          one.isLost = true
          if (what === 'park') state = pass(state, one.acquirer, { node: parkedHolder })
        } else if (one?.isLost) {
          const next = { ...one.acquirer, connection: `c${index}` }
          holders.delete(one)
          state = pass(state, one.acquirer, { node, connection: next.connection })
          if (!state.listings.some(({ connection }) => connection === next.connection)) continue
          assert(!one.isOvertaken)
          use(next, node)
        }
      }
    }),
  )
})
