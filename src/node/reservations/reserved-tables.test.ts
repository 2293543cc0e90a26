import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setImmediate as tick } from 'node:timers/promises'
import { incarnation, nodeId, position } from '../../core/ids.ts'
import { hashBytes, KeyFlag, LockMode } from '../../core/writeset.ts'
import { requestExpiryMs } from '../coordination/advisory-requests.ts'
import type { Request } from './messages.ts'
import { drainMsMax, exclusivePeriodMs, ReservedTables, type Writer } from './reserved-tables.ts'

const table = (name: string) => ({ schema: 'public', name })
const hashOf = (name: string): Uint8Array => new Uint8Array(hashBytes).fill(name.codePointAt(0) ?? 0)
const keyOf = (name: string, tag: number = LockMode.keyShare): Uint8Array => Uint8Array.of(...hashOf(name), tag)

/** Node 1, on which request number n belongs to backend 100 + n. */
const setUp = () => {
  let nowMs = 1_000
  let at = 0
  const timers = new Set<{ readonly dueMs: number; readonly run: () => void }>()
  const state = { writers: (): readonly Writer[] => [], responses: [] as string[] }
  const reserved = new ReservedTables({
    node: nodeId(1),
    familyOf: (one) => ({ hash: hashOf(one.name), members: [one] }),
    writersOf: () => Promise.resolve(state.writers()),
    ownerOf: (number) => 100 + number,
    isHeldBack: () => false,
    isIdle: () => false,
    isCommitting: () => true,
    whenAppended: () => Promise.resolve(),
    whenApplied: () => Promise.resolve(),
    respond: ({ number }, say) => void state.responses.push(`${say} ${number}`),
    now: () => nowMs,
    after(ms, run) {
      const timer = { dueMs: nowMs + ms, run }
      timers.add(timer)
      return () => void timers.delete(timer)
    },
    onError: assert.ifError,
  })
  const idOf = (node: number, number: number) => ({ node: nodeId(node), incarnation: incarnation(1), number })
  return {
    reserved,
    state,
    now: () => nowMs,
    want: (node: number, number: number, name: string, drain = false, first = number, more: Partial<Request> = {}) =>
      reserved.request(idOf(node, number), { number, first, tables: [table(name)], drain, ...more }, position(++at)),
    over: (node: number, number: number) => reserved.release(idOf(node, number), position(++at)),
    statementWaits: (pid: number, name: string, beganMs?: number) =>
      reserved.delayingStatement({ pid, beganMs }, [{ schema: undefined, name }]).length > 0,
    commitWaits: (pid: number, keys: Uint8Array) => reserved.delayingCommit(pid, keys).length > 0,
    pass: async (ms: number) => {
      for (const end = nowMs + ms; nowMs < end;) {
        await tick()
        nowMs += 10
        for (const timer of timers) if (timer.dueMs <= nowMs && timers.delete(timer)) timer.run()
      }
      await tick()
    },
  }
}

test('a node acknowledges a reservation after its open writers have finished, and delays only new ones meanwhile', async () => {
  const { want, over, state, now, pass, statementWaits, commitWaits } = setUp()
  const began = now() - 5
  state.writers = () => [{ pid: 7, ageMs: now() - began }]
  want(2, 1, 'a', true)
  await pass(500)
  assert.deepEqual(
    [statementWaits(8, 'a'), statementWaits(8, 'b'), statementWaits(7, 'a', began)],
    [true, false, false],
  )
  assert.deepEqual([commitWaits(7, keyOf('a')), state.responses], [false, []])
  state.writers = () => [{ pid: 9, ageMs: 1 }]
  await pass(20)
  assert.deepEqual([commitWaits(9, keyOf('a')), state.responses], [true, ['have 1']])
  assert.ok(!commitWaits(9, keyOf('b')) && !commitWaits(9, keyOf('a', LockMode.update | KeyFlag.checkOnly)))
  over(2, 1)
  await pass(0)
  assert.ok(!statementWaits(8, 'a'))
})

test('a writer that has waited for one reservation runs before the next', async () => {
  const { reserved, want, over, state, now, pass, statementWaits } = setUp()
  want(2, 1, 'a')
  const began = now()
  void reserved.waitFor(7, reserved.delayingStatement({ pid: 7 }, [table('a')]))
  await pass(100)
  want(2, 2, 'a', true)
  await pass(500)
  assert.ok(statementWaits(7, 'a', began))
  over(2, 1)
  await pass(0)
  assert.ok(!statementWaits(7, 'a', began))
  reserved.started(7, [table('a')])
  await pass(500)
  assert.deepEqual(state.responses, ['have 1'])
  reserved.finished(7)
  await pass(20)
  assert.deepEqual(state.responses, ['have 1', 'have 2'])
})

test('a writer that never finishes delays a reservation only for a limited time', async () => {
  const { want, state, pass } = setUp()
  state.writers = () => [{ pid: 7, ageMs: Infinity }]
  for (let ms = 0; ms <= drainMsMax; ms += 1_000) {
    want(2, 1, 'a', true)
    await pass(1_000)
  }
  assert.equal(state.responses.at(-1), 'have 1')
})

test('a reservation ends if it is not renewed, or if its node restarts', async () => {
  const { reserved, want, pass } = setUp()
  want(2, 1, 'a')
  const waited = reserved.waitFor(7, reserved.delayingCommit(7, keyOf('a')))
  await pass(requestExpiryMs)
  await waited
  want(2, 2, 'a')
  reserved.forget(nodeId(3))
  assert.ok(!reserved.isEmpty)
  reserved.forget(nodeId(2))
  assert.ok(reserved.isEmpty)
})

test('an owner waits only for transactions that asked before it, and its blockers do not wait for it', () => {
  const { reserved, want, statementWaits, commitWaits } = setUp()
  want(2, 1, 'a')
  want(1, 1, 'b')
  want(3, 1, 'c')
  want(2, 2, 'd', false, 1)
  assert.deepEqual(
    ['a', 'b', 'c', 'd'].map((name) => statementWaits(101, name)),
    [true, false, false, true],
  )
  assert.deepEqual(
    [statementWaits(7, 'b'), commitWaits(7, keyOf('b'))],
    [false, true],
    'local writers wait only to commit',
  )
  reserved.setBlockers(101, [7])
  assert.deepEqual([commitWaits(7, keyOf('b')), commitWaits(8, keyOf('b'))], [false, true])
})

test('a reservation of all tables delays every commit on the other nodes, and none on its own', () => {
  const { want, commitWaits } = setUp()
  const all = { tables: [], all: true, ddl: true }
  want(1, 1, '', false, 1, all)
  assert.ok(!commitWaits(7, keyOf('a')))
  want(2, 1, '', false, 1, all)
  assert.deepEqual([commitWaits(7, keyOf('a')), commitWaits(101, keyOf('a'))], [true, false])
})

test('an internal transaction waits for a reservation of its table, but not for one of all tables', () => {
  const { reserved, want } = setUp()
  want(2, 1, '', false, 1, { tables: [], all: true, ddl: true })
  assert.equal(reserved.delayingCommit(7, keyOf('a'), true).length, 0)
  want(3, 1, 'a', false)
  assert.equal(reserved.delayingCommit(7, keyOf('a'), true).length, 1)
})

test('a migration waits for an earlier one that ends soon, but not for a long one', async () => {
  const { reserved, want, over, pass } = setUp()
  const begun: number[] = []
  const migrate = (number: number): void => {
    want(1, number, 'b', false, number, { ddl: true })
    void reserved.waitForMigrations(100 + number).then(() => begun.push(number))
  }
  want(2, 1, 'a', false, 1, { ddl: true })
  migrate(1)
  await pass(100)
  assert.deepEqual(reserved.lockReports(), [
    { kind: 'reservation', pid: 101 },
    { kind: 'reservation wait', pid: 101, nodes: [2] },
  ])
  over(2, 1)
  await pass(10)
  migrate(2)
  await pass(exclusivePeriodMs - 200)
  assert.deepEqual(begun.slice(), [1])
  await pass(200)
  assert.deepEqual(begun, [1, 2])
})
