import { equal } from 'node:assert/strict'
import { test, type TestContext } from 'node:test'
import { setImmediate as nextTick } from 'node:timers/promises'
import { outageMsMin } from '../../liveness/silence.ts'
import { openNodeNumbers } from '../util/shared-state.ts'
import { createSharedNodeApi, type SharedNodeApiOptions } from './node-api.ts'

/** Returns a node that has just been paused for as long as the shortest outage that its clients leave it for. */
function pausedNode(context: TestContext, hasNodesElsewhere: boolean) {
  let nowMs = 0
  context.mock.method(performance, 'now', () => nowMs)
  const numbers = openNodeNumbers()
  const applied = Promise.withResolvers<void>()
  const nodeApi = createSharedNodeApi({
    order: { whenApplied: () => applied.promise },
    journal: { tail: async () => ({ last: 7 }) },
    numbers,
    hasNodesElsewhere: () => hasNodesElsewhere,
    probes: [],
    closing: context.signal,
  } as unknown as SharedNodeApiOptions)
  context.after(() => nodeApi.close())
  nowMs += outageMsMin
  return { nodeApi, numbers, applied }
}

test('after a short pause, a node stays in service, and its claimed sessions ask for the latest position until it has caught up', async (context) => {
  const { nodeApi, numbers, applied } = pausedNode(context, true)
  equal(nodeApi.paused, false)
  equal(numbers.get('bypasses'), 1)
  await nextTick()
  equal(numbers.get('bypasses'), 1)
  applied.resolve()
  await nextTick()
  equal(numbers.get('bypasses'), 0)
})

test('a short pause has no effect if all nodes are on one machine', (context) => {
  const { nodeApi, numbers } = pausedNode(context, false)
  equal(nodeApi.paused, false)
  equal(numbers.get('bypasses'), 0)
})
