import assert from 'node:assert/strict'
import test from 'node:test'
import { fc } from '../../../core/property-testing.ts'
import {
  advance,
  atLeast,
  findDeadlock,
  forget,
  freeLock,
  holding,
  mayKeep,
  wishOf,
  type LockState,
  type Strength,
} from './lock-state.ts'

const exclusive = { wants: 'exclusive' } as const
const after = (...moves: Parameters<typeof advance>[1][]): LockState => moves.reduce(advance, freeLock)
/** `holders (shared?) < who waits`. */
const show = ({ holders, shared, waiting }: LockState): string =>
  `${holders.join()}${shared ? 's' : ''}<${waiting.map(({ node, shared: s }) => `${node}${s ? 's' : ''}`).join()}`

test('one node after the other, in the order in which they came', () => {
  let state = after({ node: 1, ...exclusive }, { node: 2, ...exclusive }, { node: 3, ...exclusive })
  assert.equal(show(state), '1<2,3')
  assert.equal(mayKeep(state, 1), 'none')
  state = advance(state, { node: 1, uses: 'exclusive', wants: 'none' })
  assert.equal(show(state), '1<2,3')
  // It wants it again: behind the others.
  state = advance(state, { node: 1, uses: 'none', ...exclusive })
  assert.equal(show(state), '2<3,1')
  assert.equal(show(forget(state, 2)), '3<1')
})

test('share mode: several have it, and who wants it alone waits for all of them, and is not passed', () => {
  let state = after({ node: 1, wants: 'shared' }, { node: 2, wants: 'shared' }, { node: 3, ...exclusive })
  state = advance(state, { node: 4, wants: 'shared' })
  assert.equal(show(state), '1,2s<3,4s')
  state = advance(advance(state, { node: 1, uses: 'none', wants: 'none' }), { node: 2, uses: 'none', wants: 'none' })
  assert.equal(show(state), '3<4s')
  // A node that has it alone shares it as soon as its sessions do.
  assert.equal(mayKeep(state, 3), 'shared')
  assert.equal(show(advance(state, { node: 3, uses: 'shared', wants: 'none' })), '3,4s<')
})

test('who has it and wants more comes first', () => {
  const state = after({ node: 1, wants: 'shared' }, { node: 2, wants: 'shared' }, { node: 3, ...exclusive })
  const wants = advance(state, { node: 1, ...exclusive })
  assert.equal(show(wants), '1,2s<1,3')
  assert.equal(show(advance(wants, { node: 2, uses: 'none', wants: 'none' })), '1<3')
})

test('who only tries waits for the word of a node, not for a session', () => {
  const state = after({ node: 1, ...exclusive }, { node: 2, ...exclusive, tries: true })
  assert.equal(show(state), '1<2')
  assert.equal(show(advance(state, { node: 1, uses: 'exclusive', wants: 'none' })), '1<')
  assert.equal(show(advance(state, { node: 1, uses: 'none', wants: 'none' })), '2<')
  // Somebody else is next.
  assert.equal(show(advance(state, { node: 3, ...exclusive, tries: true })), '1<2')
})

test('a state that nothing changes stays the same object, also as PostgreSQL gives it back', () => {
  const state = after({ node: 1, ...exclusive }, { node: 2, ...exclusive })
  const stored = {
    waiting: [{ tries: false, shared: false, node: 2 }],
    shared: false,
    turn: 1,
    needs: {},
    holders: [1],
  }
  assert.equal(advance(stored, { node: 2, ...exclusive }), stored)
  assert.equal(advance(state, { node: 1, uses: 'exclusive', wants: 'none' }), state)
})

test('a deadlock is a circle of what is needed; of its links the same one gives way, whoever looks', () => {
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
 * Nodes whose sessions come, use the lock and go in any order, and see the state only when it is their turn, as in cluster-locks.ts. At no time
 * two sessions that exclude each other have it; and when nobody new comes, all who wait get it.
 */
test('exclusion and progress, whatever the order of events', () => {
  const event = fc.record({
    node: fc.integer({ min: 1, max: 4 }),
    what: fc.constantFrom('shared', 'exclusive', 'move', 'end'),
  })
  fc.assert(
    fc.property(fc.array(event, { maxLength: 200 }), (events) => {
      let state = freeLock
      const wants = new Map<number, Strength>()
      const uses = new Map<number, Strength>()
      const use = (node: number): void => {
        const wanted = wants.get(node) ?? 'none'
        if (wanted === 'none' || !atLeast(holding(state, node), wanted) || uses.has(node)) return
        uses.set(node, wanted)
        wants.delete(node)
        const others = [...uses].filter(([other]) => other !== node).map(([, strength]) => strength)
        assert.ok(others.length === 0 || (wanted === 'shared' && others.every((other) => other === 'shared')))
      }
      const move = (node: number): void => {
        const wanted = !atLeast(mayKeep(state, node), holding(state, node))
        const used = wanted ? { uses: uses.get(node) ?? ('none' as const) } : {}
        state = advance(state, { node, ...used, wants: wants.get(node) ?? 'none' })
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
      assert.equal(wishOf(state, 1), undefined)
    }),
    { numRuns: 500 },
  )
})
