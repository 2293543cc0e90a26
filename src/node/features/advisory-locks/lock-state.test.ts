import assert from 'node:assert/strict'
import test from 'node:test'
import { fc } from '../../../core/testing/property.ts'
import {
  applyLockUpdate,
  atLeast,
  findDeadlock,
  removeDeadNode,
  freeLock,
  heldStrength,
  retainableStrength,
  pendingRequestOf,
  type LockState,
  type Strength,
} from './lock-state.ts'

const exclusive = { wants: 'exclusive' } as const
const after = (...moves: Parameters<typeof applyLockUpdate>[1][]): LockState => moves.reduce(applyLockUpdate, freeLock)
/** Formats a state as `holders<waiters`. The suffix `s` marks share mode. */
const show = ({ holders, shared, waiting }: LockState): string =>
  `${holders.join()}${shared ? 's' : ''}<${waiting.map(({ node, shared: s }) => `${node}${s ? 's' : ''}`).join()}`

test('nodes acquire a lock one at a time, in request order', () => {
  let state = after({ node: 1, ...exclusive }, { node: 2, ...exclusive }, { node: 3, ...exclusive })
  assert.equal(show(state), '1<2,3')
  assert.equal(retainableStrength(state, 1), 'none')
  state = applyLockUpdate(state, { node: 1, uses: 'exclusive', wants: 'none' })
  assert.equal(show(state), '1<2,3')
  // The holder requests the lock again and queues after the other waiters.
  state = applyLockUpdate(state, { node: 1, uses: 'none', ...exclusive })
  assert.equal(show(state), '2<3,1')
  assert.equal(show(removeDeadNode(state, 2)), '3<1')
})

test('several nodes can share a lock, and an exclusive request waits for all of them without being overtaken', () => {
  let state = after({ node: 1, wants: 'shared' }, { node: 2, wants: 'shared' }, { node: 3, ...exclusive })
  state = applyLockUpdate(state, { node: 4, wants: 'shared' })
  assert.equal(show(state), '1,2s<3,4s')
  state = applyLockUpdate(applyLockUpdate(state, { node: 1, uses: 'none', wants: 'none' }), {
    node: 2,
    uses: 'none',
    wants: 'none',
  })
  assert.equal(show(state), '3<4s')
  // An exclusive holder downgrades to share mode as soon as its sessions use only that mode.
  assert.equal(retainableStrength(state, 3), 'shared')
  assert.equal(show(applyLockUpdate(state, { node: 3, uses: 'shared', wants: 'none' })), '3,4s<')
})

test('a holder that requests an upgrade goes to the front of the queue', () => {
  const state = after({ node: 1, wants: 'shared' }, { node: 2, wants: 'shared' }, { node: 3, ...exclusive })
  const wants = applyLockUpdate(state, { node: 1, ...exclusive })
  assert.equal(show(wants), '1,2s<1,3')
  assert.equal(show(applyLockUpdate(wants, { node: 2, uses: 'none', wants: 'none' })), '1<3')
})

test('a try-lock waits for the holder node to respond, but never for a session', () => {
  const state = after({ node: 1, ...exclusive }, { node: 2, ...exclusive, tries: true })
  assert.equal(show(state), '1<2')
  assert.equal(show(applyLockUpdate(state, { node: 1, uses: 'exclusive', wants: 'none' })), '1<')
  assert.equal(show(applyLockUpdate(state, { node: 1, uses: 'none', wants: 'none' })), '2<')
  // Another node is already next in the queue.
  assert.equal(show(applyLockUpdate(state, { node: 3, ...exclusive, tries: true })), '1<2')
})

test('a move that changes nothing returns the same object, even with the key order of jsonb', () => {
  const state = after({ node: 1, ...exclusive }, { node: 2, ...exclusive })
  const stored = {
    waiting: [{ tries: false, shared: false, node: 2 }],
    shared: false,
    turn: 1,
    needs: {},
    listings: [],
    holders: [1],
  }
  assert.equal(applyLockUpdate(stored, { node: 2, ...exclusive }), stored)
  assert.equal(applyLockUpdate(state, { node: 1, uses: 'exclusive', wants: 'none' }), state)
})

test('a cycle of needed locks is a deadlock, and every node chooses the same victim', () => {
  const held = (node: number, needs: string[]): LockState => ({
    ...after({ node, ...exclusive }),
    needs: { [node]: needs },
  })
  const states = new Map([
    ['a', held(1, ['x', 'b'])],
    ['b', held(2, ['c'])],
    ['c', held(3, ['a'])],
    ['x', held(3, [])],
  ])
  for (const wanted of ['a', 'b', 'c'])
    assert.deepEqual(findDeadlock(states, wanted), { node: 2, held: 'b', wanted: 'c' })
  assert.equal(findDeadlock(states, 'x'), undefined)
})

/**
 * Sessions request, use and release the lock in any order, and a node sees the state only during its own round, as in
 * cluster-locks.ts. Two conflicting sessions must never hold the lock at the same time. Once new requests stop, every
 * waiter must acquire it.
 */
test('mutual exclusion and progress hold for any order of events', async () => {
  const event = fc.record({
    node: fc.integer({ min: 1, max: 4 }),
    what: fc.constantFrom('shared', 'exclusive', 'move', 'end'),
  })
  await fc.assert(
    fc.property(fc.array(event, { maxLength: 200 }), (events) => {
      let state = freeLock
      const wants = new Map<number, Strength>()
      const uses = new Map<number, Strength>()
      const use = (node: number): void => {
        const wanted = wants.get(node) ?? 'none'
        if (wanted === 'none' || !atLeast(heldStrength(state, node), wanted) || uses.has(node)) return
        uses.set(node, wanted)
        wants.delete(node)
        const others = [...uses].filter(([other]) => other !== node).map(([, strength]) => strength)
        assert.ok(others.length === 0 || (wanted === 'shared' && others.every((other) => other === 'shared')))
      }
      const move = (node: number): void => {
        const wanted = !atLeast(retainableStrength(state, node), heldStrength(state, node))
        const used = wanted ? { uses: uses.get(node) ?? ('none' as const) } : {}
        state = applyLockUpdate(state, { node, ...used, wants: wants.get(node) ?? 'none' })
        for (const one of [1, 2, 3, 4]) use(one)
      }
      for (const { node, what } of events) {
        if (what === 'move') move(node)
        else if (what === 'end') uses.delete(node)
        else if (!wants.has(node) && !uses.has(node)) wants.set(node, what)
      }
      for (let i = 0; i < 40; i++) {
        uses.clear()
        move(1 + (i % 4))
      }
      assert.deepEqual([wants.size, state.waiting.length], [0, 0], show(state))
      assert.equal(pendingRequestOf(state, 1), undefined)
    }),
    { numRuns: 500 },
  )
})
