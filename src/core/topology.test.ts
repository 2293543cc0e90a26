import assert from 'node:assert/strict'
import { test } from 'node:test'
import { topologyOf } from './topology.ts'

const nodes = [
  { node: 1, region: 'us' },
  { node: 2, region: 'us' },
  { node: 3, region: 'eu' },
  { node: 4, region: 'eu' },
  { node: 5, region: 'asia' },
]

const seenFrom = (own: number, primaryRegion = 'us') =>
  topologyOf({ region: nodes[own - 1]!.region, primaryRegion, peers: nodes.filter(({ node }) => node !== own) })

const awaitedBy = (own: number, primaryRegion?: string): number[] => {
  const { others, awaits } = seenFrom(own, primaryRegion)
  return others.filter(awaits)
}

test('the primary region waits only for itself, and a secondary region for itself and the primary', () => {
  assert.deepEqual(awaitedBy(1), [2])
  assert.deepEqual(awaitedBy(3), [1, 2, 4])
  assert.deepEqual(awaitedBy(5), [1, 2])
  assert.deepEqual(awaitedBy(1, 'eu'), [2, 3, 4])
  assert.deepEqual(awaitedBy(3, 'eu'), [4])
})

test('a node responds to exactly the nodes that wait for it', () => {
  for (const { node: origin } of nodes)
    for (const { node } of nodes) assert.equal(seenFrom(node).isAwaitedBy(origin), seenFrom(origin).awaits(node))
})

test('in a cluster without regions, every node waits for all others', () => {
  const topology = topologyOf({ region: 'us', primaryRegion: 'us', peers: nodes.slice(1, 2) })
  assert.deepEqual([topology.isPrimary, topology.hasRegions], [true, false])
  assert.ok(
    [1, 2, 9].every((node) => topology.awaits(node) && topology.isAwaitedBy(node) && topology.isInPrimary(node)),
  )
})
