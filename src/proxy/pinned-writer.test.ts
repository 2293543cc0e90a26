import { deepEqual, equal } from 'node:assert/strict'
import { test } from 'node:test'
import { createPinnedWriter, writerDrainMsMax, nextStep } from './pinned-writer.ts'
import { nodeView as node } from './testing/node-view.ts'
import { emptyView, type ClusterView, type NodeView, type Pin } from './view.ts'

const down = { state: 'down', serving: false, alive: false } as const
const pin = { epoch: 3, node: 1 }
const nobody: ReadonlySet<number> = new Set()
const viewOf = (...nodes: readonly NodeView[]): ClusterView => ({ ...emptyView, nodes, pin })
const moved = (view: ClusterView, doubtMs = 0, avoid = nobody) => {
  const step = nextStep(view, doubtMs, avoid)
  return step.kind === 'move' ? step.to.id : step.kind
}

test('the writer does not change while it serves, whatever happens to other nodes', () => {
  equal(moved(viewOf(node(1, { lag: 99 }), node(2))), 'none')
  equal(moved(viewOf(node(1), node(2, down))), 'none')
})

test('a writer that is down, hung, drained or removed is replaced immediately by the node with the least lag', () => {
  const others = [node(2, { lag: 2 }), node(3, { lag: 1 }), node(4, { lag: 1 })]
  equal(moved(viewOf(node(1, down), ...others)), 3)
  equal(moved(viewOf(node(1, { ...down, state: 'hung' }), ...others)), 3)
  equal(moved(viewOf(node(1, { draining: true }), ...others)), 3)
  equal(moved(viewOf(...others)), 3)
  equal(moved(viewOf(node(1, down), ...others), 0, new Set([3])), 4)
  equal(moved(viewOf(node(1, down), node(2, down))), 'none')
})

test('an unresponsive writer is replaced only if the failure detector has taken it out of service', () => {
  equal(moved(viewOf(node(1, { state: 'silent' }), node(2, { state: 'silent' }))), 'none')
  equal(moved(viewOf(node(1, { state: 'silent', serving: false }), node(2))), 2)
})

test('a draining writer may finish its transactions first', () => {
  const draining = node(1, { draining: true, sessions: 2, pinnedSessions: 1 })
  deepEqual(nextStep(viewOf(draining, node(2)), 100, nobody), { kind: 'wait', ms: writerDrainMsMax - 100 })
  equal(moved(viewOf(draining, node(2)), writerDrainMsMax), 2)
  equal(moved(viewOf({ ...draining, pinnedSessions: 0 }, node(2))), 2)
})

/** Creates a pinned writer whose takeover requests the test answers manually. */
function writerOf() {
  const clock = { ms: 0 }
  const asked: { to: number; epoch: number; answer: (pin: Pin) => void; fail: (error: Error) => void }[] = []
  const changes: Pin[] = []
  const writer = createPinnedWriter({
    take: (to, epoch) =>
      new Promise((answer, fail) => {
        asked.push({ to: to.id, epoch, answer, fail })
      }),
    onChange: (next) => changes.push(next),
    now: () => clock.ms,
    log: () => undefined,
  })
  return { writer, clock, asked, changes }
}
const settled = () => new Promise((resolve) => setImmediate(resolve))

test('no takeover is requested until a writer is needed, and the journal’s decision is followed whichever proxy asked', async () => {
  const { writer, asked, changes } = writerOf()
  const fresh = { ...viewOf(node(1), node(2)), pin: { epoch: 0, node: 0 } }
  writer.update(fresh)
  equal(asked.length, 0)
  writer.wanted()
  writer.wanted()
  deepEqual(
    asked.map(({ to, epoch }) => [to, epoch]),
    [[1, 0]],
  )
  // Another proxy was faster and chose a different node.
  asked[0]?.answer({ epoch: 1, node: 2 })
  await settled()
  deepEqual(writer.pin, { epoch: 1, node: 2 })
  // An older report does not revert the change.
  writer.update(fresh)
  deepEqual(changes, [{ epoch: 1, node: 2 }])
  equal(asked.length, 1)
  writer.close()
})

test('a node that fails to take over is skipped for a while, and the next is asked', async () => {
  const { writer, asked } = writerOf()
  writer.update(viewOf(node(1, down), node(2), node(3)))
  equal(asked[0]?.to, 2)
  asked[0]?.fail(new Error('no answer'))
  await settled()
  deepEqual([asked[1]?.to, asked[1]?.epoch], [3, 3])
  asked[1]?.answer({ epoch: 4, node: 3 })
  await settled()
  deepEqual([writer.pin, writer.moves], [{ epoch: 4, node: 3 }, 1])
  writer.close()
})

test('the writer is in the primary region, and only that region moves it', () => {
  const nodes = (first: Partial<NodeView>) => [
    node(1, { region: 'us', ...first }),
    node(2, { region: 'eu' }),
    node(3, { region: 'us', lag: 9 }),
  ]
  const seenFrom = (region: string, primaryRegion: string, first: Partial<NodeView> = {}): ClusterView => ({
    ...viewOf(...nodes(first)),
    region,
    primaryRegion,
  })
  equal(moved(seenFrom('us', 'us', down)), 3)
  equal(moved(seenFrom('eu', 'us', down)), 'none')
  equal(moved(seenFrom('eu', 'eu')), 2, 'the writer follows a switchover')
  equal(moved(seenFrom('us', 'eu')), 'none')
  equal(moved({ ...seenFrom('eu', 'us'), pin: emptyView.pin }), 1, 'any region may choose the first writer')
})
