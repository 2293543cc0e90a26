import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setImmediate as turn } from 'node:timers/promises'
import { createDirectThread } from '../../../threads/direct.ts'
import { openNodeNumbers } from '../../util/shared-state.ts'
import { healthMsMax, NodeView } from './node-view.ts'

const setUp = () => {
  const { main, worker } = createDirectThread()
  const node = { paused: false, nowMs: 0, asked: 0 }
  worker.link.serve('node', { health: () => ({ paused: node.paused, asked: ++node.asked }) })
  const numbers = openNodeNumbers()
  const view = new NodeView(main.link.remote('node'), numbers, () => node.nowMs)
  assert.equal(view.paused, false)
  return { node, numbers, view }
}

test('statements do not ask the main thread whether the node is healthy', () => {
  const { node, view } = setUp()
  for (let i = 0; i < 100; i++) assert.equal(view.paused, false)
  assert.equal(node.asked, 1)
})

test('after a pause of the process, the first statement learns of it', () => {
  const { node, view } = setUp()
  Object.assign(node, { paused: true, nowMs: healthMsMax })
  assert.equal(view.paused, true)
  node.paused = false
  assert.equal(view.paused, false)
})

test('reads stop at once when the main thread blocks them, even if an older report arrives later', async () => {
  const { node, numbers, view } = setUp()
  node.nowMs = healthMsMax / 2
  assert.deepEqual([view.paused, node.asked], [false, 2])
  node.paused = true
  numbers.add('healthVersion', 1)
  await turn()
  assert.equal(view.paused, true)
})
