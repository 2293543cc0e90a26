import assert from 'node:assert/strict'
import { test } from 'node:test'
import { choicesMax, pidOffsetOf, ProcessIds } from './process-ids.ts'

test('a new process never gets the ID of a session that has moved, here or to another node', () => {
  const pids = new ProcessIds(pidOffsetOf(2))
  const [first, second] = [pids.clusterPid(70), pids.clusterPid(80)]
  pids.keep(90, { pid: first })
  pids.elsewhere.set(3, new Set([second]))
  assert.deepEqual([pids.localPid(first), pids.localPid(second), pids.foreign], [90, undefined, [first]])
  assert.equal(pids.localPid(90 + pids.offset), undefined)
  for (const local of [70, 80]) {
    assert(![first, second].includes(pids.clusterPid(local)))
    assert.equal(pids.localPid(pids.clusterPid(local)), local)
  }
  pids.release(90)
  assert.equal(pids.localPid(first), 70)
})

test('the end of a previous backend leaves the ID with the next one', () => {
  const pids = new ProcessIds(0)
  pids.keep(70, { pid: 70 })
  pids.keep(90, { pid: 70 })
  pids.release(70)
  assert.equal(pids.localPid(70), 90)
})

test('all substitutes are different positive integers', () => {
  const pids = new ProcessIds(pidOffsetOf(300))
  const all = Array.from({ length: choicesMax }, (_, skipped) => pids.clusterPid(70, skipped))
  assert.equal(new Set(all.filter((pid) => pid > 0 && pid < 2 ** 31)).size, choicesMax)
})
