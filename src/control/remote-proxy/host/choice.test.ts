import assert from 'node:assert/strict'
import { test } from 'node:test'
import { unforkedHistory } from '../../../backup/history/history.ts'
import { emptyView, type ClusterView } from '../../../proxy/view.ts'
import type { Lineage } from '../../model/lineage.ts'
import { chooseLineage, chooseSource, type Candidate } from './choice.ts'

const first = unforkedHistory('a'.repeat(32))
const foreign = unforkedHistory('b'.repeat(32))
const forked = (branch: Lineage['branches'][number]): Lineage => ({ ...first, branches: [...first.branches, branch] })
const recoveredAs = (digit: string): Lineage =>
  forked({ identity: digit.repeat(32), after: 5, region: '', recovery: { generation: 2, position: 5, ms: 1 } })
const recovered = recoveredAs('c')
const failedOver = forked({ identity: 'a'.repeat(24) + 'd'.repeat(8), after: 5, region: 'west' })

test('a proxy follows a recovery and a regional failover, and never returns', () => {
  for (const later of [recovered, failedOver]) {
    assert.equal(chooseLineage(undefined, [first, later, first]), later)
    assert.equal(chooseLineage(first, [first, later]), later)
    assert.equal(chooseLineage(later, [first, first]), later)
  }
})

test('a proxy never changes to another cluster or a rival recovery, and does not start if it finds two', () => {
  for (const other of [foreign, recoveredAs('e'), failedOver]) {
    assert.equal(chooseLineage(recovered, [other]), recovered)
    assert.equal(chooseLineage(undefined, [recovered, other]), undefined)
  }
})

const candidate = (isCurrent: boolean, view: Partial<ClusterView> = {}, livePeers = 1): Candidate => ({
  report: {
    machine: isCurrent ? 1 : 2,
    lostPeers: [],
    isUp: true,
    livePeers,
    view: { ...emptyView, region: 'east', primaryRegion: 'east', ...view },
  },
  isOverdue: false,
  isCurrent,
})

test('a proxy keeps its source unless that is late, isolated, or hears from fewer machines', () => {
  const [current, other] = [candidate(true), candidate(false)]
  assert.equal(chooseSource([other, current], undefined), current)
  for (const worse of [{ ...current, isOverdue: true }, candidate(true, { isolated: true }), candidate(true, {}, 0)])
    assert.equal(chooseSource([worse, other], undefined), other)
})

const losing = (one: Candidate, machine: number): Candidate => ({
  ...one,
  report: { ...one.report, lostPeers: [machine] },
})

test('a proxy leaves a source that another machine has lost, before its reports are overdue', () => {
  const [current, other] = [candidate(true, {}, 2), losing(candidate(false), 1)]
  assert.equal(chooseSource([current, other], undefined), other)
  assert.equal(chooseSource([current, { ...other, isOverdue: true }], undefined), current)
})

test('if two machines have lost each other, a proxy follows the third', () => {
  const third = { ...candidate(false), report: { ...candidate(false).report, machine: 3 } }
  assert.equal(chooseSource([losing(candidate(true), 2), losing(candidate(false), 1), third], undefined), third)
})

test('a proxy uses the primary region unless it names another', () => {
  const [east, west] = [candidate(false), candidate(false, { region: 'west' })]
  assert.equal(chooseSource([west, east], undefined), east)
  assert.equal(chooseSource([east, west], 'west'), west)
})
