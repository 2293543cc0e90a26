import { deepEqual, equal, rejects } from 'node:assert/strict'
import { cpSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { compareHistories, sharedUntil, unforkedHistory } from '../../backup/history/history.ts'
import { writeSuccessor } from '../../journal/file/successor.ts'
import { decide, type OwnState } from '../peers/decision.ts'
import type { ProbeResult } from '../members/probe.ts'
import { areRivals, clusterIdOf, generationOf, keptUntil, relationOf, withRecovery, type Lineage } from './lineage.ts'
import { settleLineage, writeNextLineage } from '../data-dir/lineage-file.ts'
import { survey } from '../members/survey.ts'
import { readRunOptions } from '../cli/run-options.ts'
import { planFirstStart } from '../peers/first-start.ts'

const recovered = (from: Lineage, identity: string, position: number, isExact = true): Lineage =>
  withRecovery(
    from,
    { identity, position, isExact },
    { generation: generationOf(from) + 1, ms: position, formerMachines: ['lost'] },
  )
const first = unforkedHistory('a')
const second = recovered(first, 'b', 10)
const failedOver = { ...first, branches: [...first.branches, { identity: 'a2', after: 5, region: 'eu' }] }
const memberOf = (lineage?: Lineage): ProbeResult & { kind: 'member' } => ({
  kind: 'member',
  isServing: false,
  lineage,
  authority: JSON.stringify(lineage),
  machines: [],
  removed: [],
  epochs: '[]',
})

test('only a later generation of the same cluster supersedes a machine', () => {
  deepEqual(
    [first, failedOver, second, recovered(unforkedHistory('x'), 'y', 1)].map((theirs) => relationOf(theirs, first)),
    ['same', 'same', 'later', 'foreign'],
  )
  equal(relationOf(first, second), 'earlier')
  equal(relationOf(recovered(first, 'rival', 12), second), 'foreign')
  deepEqual(
    [recovered(first, 'rival', 12), second, first].map((one) => areRivals(one, second)),
    [true, false, false],
  )
  equal(relationOf(second, failedOver), 'foreign')
  equal(relationOf(recovered(failedOver, 'c', 20), failedOver), 'later')
  equal(Math.sign(compareHistories(second, failedOver)), 1)
})

test('lost commits start at the earliest fork, and no restore crosses a recovery after a crash', () => {
  equal(keptUntil(first, recovered(second, 'c', 30)).position, 10)
  equal(keptUntil(first, recovered(second, 'c', 4)).position, 4)
  const afterCrash = recovered(first, 'b', 10, false)
  deepEqual(keptUntil(first, afterCrash), { position: 10, isExact: false })
  deepEqual([sharedUntil(first, second), sharedUntil(first, afterCrash)], [10, 0])
})

test('one recovered machine supersedes a majority, and ignores it', () => {
  const registry = {
    machines: ['a', 'b', 'c'].map((host, at) => ({
      machine: at + 1,
      id: host,
      host,
      port: 1,
      etcd: { clients: 2, peers: 3 },
    })),
  }
  const ask = (lineage: Lineage, result: ProbeResult) =>
    survey({ lineage, registry, listed: ['a:1', 'b:1', 'c:1'] }, new Map([['a:1', result]]))
  equal(ask(first, memberOf(second)).later, second)
  const ignored = { later: undefined, foreign: [], hasMajority: true, serving: [], silent: [] }
  deepEqual(ask(second, { ...memberOf(first), isServing: true }), ignored)
  deepEqual(ask(first, memberOf(unforkedHistory('x'))).foreign, ['a:1'])
  // A machine whose journal has not started yet sends no lineage.
  deepEqual(ask(second, { ...memberOf(), machines: ['lost'] }), ignored)
  deepEqual(ask(first, { ...memberOf(), machines: ['a'] }), ignored)
})

test('nobody joins an earlier generation, or creates a cluster beside superseded data', () => {
  const peers = ['a', 'b', 'c']
  const stateOf = (self: string, lineage?: Lineage): OwnState => ({
    kind: lineage ? 'superseded' : 'empty',
    lineage,
    self,
    peers,
    instance: self,
  })
  const outcome = (own: OwnState, b: ProbeResult, c: ProbeResult) => {
    const decision = decide(own, new Map(Object.entries({ a: own, b, c })))
    return decision.kind === 'join' ? decision.members.join() : decision.kind
  }
  for (const own of [stateOf('a'), stateOf('a', second)]) {
    equal(outcome(own, memberOf(first), memberOf(second)), 'c')
    equal(outcome(own, memberOf(first), stateOf('c', second)), 'wait')
    equal(outcome(own, stateOf('b'), stateOf('c', second)), 'wait')
  }
  equal(outcome(stateOf('a', second), stateOf('b'), stateOf('c')), 'wait')
  equal(outcome(stateOf('a', second), memberOf(unforkedHistory('x')), stateOf('c')), 'wait')
})

test('a directory gets its ID from its journal, and an interrupted recovery counts only if it replaced that', async (context) => {
  const dir = mkdtempSync(join(tmpdir(), 'allwrite-lineage-'))
  context.after(() => rmSync(dir, { recursive: true }))
  const directory = join(dir, 'journal')
  const newJournal = () => writeSuccessor({ directory, first: 1, before: new Map(), entries: [] })
  const identity = await newJournal()
  const original = (await settleLineage(dir))!
  equal(clusterIdOf(original), identity.slice(0, 16))
  writeNextLineage(dir, recovered(original, 'unused', 1))
  deepEqual(await settleLineage(dir), original)
  rmSync(directory, { recursive: true })
  const next = recovered(original, await newJournal(), 1)
  writeNextLineage(dir, next)
  deepEqual(await settleLineage(dir), next)
})

test('an empty machine creates a cluster only if it knows that there is nothing to restore', async (context) => {
  const place = mkdtempSync(join(tmpdir(), 'allwrite-lineage-'))
  context.after(() => rmSync(place, { recursive: true }))
  const plan = (fields: Record<string, string>) =>
    planFirstStart({ options: readRunOptions(fields), onProgress: () => undefined, signal: context.signal })
  equal(await plan({ backupTo: place }), undefined)
  await rejects(plan({ restoreFrom: place }), /there are no backups/)
  writeFileSync(join(place, 'archive.json'), JSON.stringify({ version: 1, journal: 'abc' }))
  await rejects(plan({ backupTo: place }), /holds the backups of cluster abc/)
  const mirror = join(place, 'mirror')
  cpSync(join(place, 'archive.json'), join(mirror, 'archive.json'))
  await rejects(plan({ backupTo: place, restoreFrom: mirror }), /holds the backups of cluster abc/)
  await rejects(plan({ backupTo: join(place, 'archive.json') }), /could not read/)
})
