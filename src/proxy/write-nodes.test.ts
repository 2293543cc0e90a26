import assert from 'node:assert/strict'
import { test } from 'node:test'
import { setImmediate as tick } from 'node:timers/promises'
import { noWriteNodes, writeNodeOf, type WriteNodes } from '../core/write-nodes.ts'
import { emptyView, parseView, type NodeView } from './view.ts'
import { createWriteNodeChoice } from './write-nodes.ts'

const nodesOf = (...serving: number[]): readonly NodeView[] =>
  parseView(JSON.stringify({ nodes: [1, 2, 3].map((id) => ({ id, serving: serving.includes(id) })) })).nodes

/** Returns a function that creates proxies, which all record their choices in one journal. */
const setUp = () => {
  let recorded: WriteNodes = noWriteNodes
  return () => {
    let nowMs = 0
    const choice = createWriteNodeChoice({
      take({ id }, { database, region, from }) {
        if ((writeNodeOf(recorded, database, region) ?? 0) === from) {
          const others = recorded.assignments.filter((one) => one.database !== database)
          recorded = { epoch: recorded.epoch + 1, assignments: [...others, { database, region, node: id }] }
        }
        return Promise.resolve(recorded)
      },
      now: () => nowMs,
      log: () => undefined,
    })
    return {
      see(...serving: number[]) {
        nowMs += 2_000
        choice.update({ ...emptyView, nodes: nodesOf(...serving), writeNodes: recorded })
      },
      of: (database: string, unusable = 0) => choice.of(database, ({ id, serving }) => serving && id !== unusable)?.id,
    }
  }
}

test('databases are spread over the nodes', () => {
  const proxy = setUp()()
  proxy.see(1, 2, 3)
  assert.deepEqual([proxy.of('a'), proxy.of('b'), proxy.of('c'), proxy.of('a')], [1, 2, 3, 1])
})

test('a failover does not wait for the journal, and there is no failback', () => {
  const proxy = setUp()()
  proxy.see(1, 2, 3)
  assert.equal(proxy.of('a'), 1)
  proxy.see(2, 3)
  assert.equal(proxy.of('a'), 2)
  proxy.see(1, 2, 3)
  assert.equal(proxy.of('a'), 2)
})

test('proxies that have chosen differently follow the first move in the journal', async () => {
  const create = setUp()
  const [one, other] = [create(), create()]
  one.see(2, 3)
  other.see(1, 2, 3)
  assert.deepEqual([one.of('a'), other.of('a')], [2, 1])
  await tick()
  assert.deepEqual([one.of('a'), other.of('a')], [2, 2])
})

test('an endpoint that cannot use the write node moves it for nobody else', () => {
  const proxy = setUp()()
  proxy.see(1, 2, 3)
  assert.deepEqual([proxy.of('a', 1), proxy.of('a')], [2, 1])
})

test('if two proxies cannot reach each other’s nodes, they settle on a third', () => {
  const create = setUp()
  const proxies = [
    { ...create(), own: 1 },
    { ...create(), own: 2 },
  ]
  const choices = [...proxies, ...proxies, ...proxies].map((proxy) => {
    proxy.see(proxy.own, 3)
    const node = proxy.of('a')
    proxy.see(proxy.own, 3)
    return node
  })
  assert.deepEqual(choices, [1, 2, 3, 3, 3, 3])
})
