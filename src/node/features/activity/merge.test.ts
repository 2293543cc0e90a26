import assert from 'node:assert/strict'
import { test } from 'node:test'
import { mergeLocks, mergeProcesses } from './merge.ts'
import type { Lock, Process, Snapshot } from './snapshot.ts'

const process = (pid: number, columns: Partial<Process> = {}): Process => ({
  pid,
  usename: 'app',
  backend_type: 'client backend',
  backend_xid: null,
  backend_xmin: null,
  wait_event: null,
  kind: 'client',
  blocked_by: [],
  ...columns,
})

const advisoryLock = (pid: number, objid: number, mode: string, granted: boolean): Lock => ({
  locktype: 'advisory',
  database: '5',
  relation: null,
  classid: '0',
  objid: String(objid),
  objsubid: 1,
  virtualxid: null,
  virtualtransaction: '3/1',
  pid,
  mode,
  granted,
})

const snapshot = (node: number, parts: Partial<Snapshot>): Snapshot => ({
  node,
  nextXid: 1000,
  processes: [],
  locks: [],
  reports: [],
  ...parts,
})

/** A node whose sessions all wait in an upcall for advisory lock 7. Its agent has the PID 1000 × node. */
const waitingNode = (node: number, sessions: number, shared: boolean): Snapshot => {
  const agent = 1000 * node
  const pids = Array.from({ length: sessions }, (_, index) => agent + 1 + index)
  return snapshot(node, {
    processes: [
      process(agent, { kind: 'cluster' }),
      ...pids.map((pid) => process(pid, { wait_event: 'advisory', blocked_by: [agent] })),
    ],
    locks: pids.flatMap((pid) => [
      advisoryLock(agent, pid, 'ExclusiveLock', true),
      advisoryLock(pid, pid, 'ShareLock', false),
    ]),
    reports: pids.map((pid) => ({ kind: 'advisory wait', pid, space: 1, key: '7', shared })),
  })
}

const holdingNode = (mode: string): Snapshot =>
  snapshot(1, { processes: [process(1)], locks: [advisoryLock(1, 7, mode, true)] })

test('2,000 sessions on 16 nodes that wait for one advisory lock all show its holder, and no agent', () => {
  const others = Array.from({ length: 15 }, (_, index) => waitingNode(index + 2, 134, false))
  const snapshots = [holdingNode('ExclusiveLock'), ...others] as const
  const [, ...waiters] = mergeProcesses(snapshots)
  assert.equal(waiters.length, 2010)
  assert.deepEqual(new Set(waiters.map(({ blocked_by }) => blocked_by.join())), new Set(['1']))
  const locks = mergeLocks(snapshots)
  assert.deepEqual([locks.length, new Set(locks.map(({ objid }) => objid))], [2011, new Set(['7'])])
})

test('a shared request behind an exclusive request shows that request as its blocker', () => {
  const merged = mergeProcesses([holdingNode('ShareLock'), waitingNode(2, 1, false), waitingNode(3, 1, true)])
  assert.deepEqual(
    merged.map(({ pid, blocked_by }) => [pid, blocked_by]),
    [
      [1, []],
      [2001, [1]],
      [3001, [2001]],
    ],
  )
})

test('backend_xmin of another node has the same age on the reading node', () => {
  const remote = snapshot(2, { nextXid: 10, processes: [process(2, { backend_xmin: String(2 ** 32 - 20) })] })
  assert.equal(mergeProcesses([snapshot(1, { nextXid: 1000 }), remote])[0]?.backend_xmin, '970')
})
