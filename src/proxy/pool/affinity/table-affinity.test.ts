import { deepEqual, equal, notEqual, ok } from 'node:assert/strict'
import { test } from 'node:test'
import {
  crossZonePolls,
  frequentTransactions,
  hotConflicts,
  idlePollsMax,
  rareTransactions,
  TableAffinity,
  tablesMax,
  monitoringPolls,
} from './table-affinity.ts'
import { writtenTables } from './written-tables.ts'

const nodes = [1, 2, 3, 4]
const fair = 100

/** Returns helpers that increase conflict counts and run polls. */
function looking(homes: TableAffinity = new TableAffinity()) {
  const counts = new Map<string, number>()
  const conflicts = (table: string, count: number): void => void counts.set(table, (counts.get(table) ?? 0) + count)
  const look = (times = 1, at: readonly number[] = nodes, excess = fair): void => {
    const told = [...counts].map(([table, count]) => ({ database: 'shop', table: `public.${table}`, count }))
    for (let n = 0; n < times; n++) homes.poll(told, at, excess)
  }
  /** Makes the tables contended. */
  const heat = (...tables: readonly string[]): void => {
    look()
    for (const table of tables) conflicts(table, hotConflicts)
    look(monitoringPolls)
  }
  return { homes, conflicts, look, heat }
}

const homeOf = (homes: TableAffinity, table: string): number | undefined => homes.affinityNodeOf('shop', [table])

test('a table gets an affinity node only after conflicts, and only in its own database', () => {
  const { homes, conflicts, look } = looking()
  conflicts('old', 1_000)
  look(monitoringPolls + 1)
  equal(homes.watches('shop'), false, 'conflicts from before the first poll are ignored')
  conflicts('rare', hotConflicts - 1)
  conflicts('hot', hotConflicts)
  look()
  equal(homes.watches('shop'), true)
  equal(homeOf(homes, 'hot'), undefined, 'the table is monitored first')
  look(monitoringPolls - 1)
  ok(nodes.includes(homeOf(homes, 'hot') ?? 0))
  equal(homeOf(homes, 'rare'), undefined)
  equal(homes.affinityNodeOf('other', ['hot']), undefined)
  equal(homes.affinityNodeOf('shop', ['cold', 'hot']), homeOf(homes, 'hot'))
})

test('a table whose name needs quoting gets an affinity node like any other', () => {
  const { homes, heat } = looking()
  for (const table of ['Order', 'order items', 'a.b']) {
    heat(table)
    ok(homes.affinityNodeOf('shop', writtenTables(`update public."${table}" set n = 1`)), table)
  }
})

test('a table with a low conflict rate gets no affinity node', () => {
  const { homes, conflicts, look } = looking()
  look()
  conflicts('large', hotConflicts)
  look()
  for (let n = 0; n <= hotConflicts * rareTransactions; n++) homes.ended('shop', new Set(['large']), 1)
  look(monitoringPolls)
  equal(homeOf(homes, 'large'), undefined)
})

test('at the limit of tracked tables, a new table replaces an unused one', () => {
  const { homes, look } = looking()
  look()
  const tables = Array.from({ length: tablesMax }, (_, n) => `t${n}`)
  homes.assignImmediately('shop', [...tables, 'more'])
  equal(homeOf(homes, 'more'), undefined, 'all entries are in use')
  look(2)
  homes.assignImmediately('shop', tables.toSpliced(7, 1))
  homes.assignImmediately('shop', ['more'])
  notEqual(homeOf(homes, 'more'), undefined)
  deepEqual(
    tables.filter((table) => homeOf(homes, table) === undefined),
    ['t7'],
  )
})

test('an explicitly locked table gets an affinity node immediately and keeps it while in use', () => {
  const { homes, look } = looking()
  look()
  homes.assignImmediately('shop', ['queue', 'lock'])
  equal(homes.watches('shop'), true)
  ok(nodes.includes(homeOf(homes, 'queue') ?? 0))
  for (let n = 0; n <= idlePollsMax; n++) {
    homes.ended('shop', new Set(['queue']), 1)
    look()
  }
  notEqual(homeOf(homes, 'queue'), undefined)
  equal(homeOf(homes, 'lock'), undefined)
})

test('a table keeps its affinity node while conflicts occur, and loses it when they stop', () => {
  const { homes, conflicts, look, heat } = looking()
  heat('hot')
  look(idlePollsMax - monitoringPolls)
  conflicts('hot', 1)
  look(idlePollsMax)
  notEqual(homeOf(homes, 'hot'), undefined)
  look()
  equal(homeOf(homes, 'hot'), undefined)
  equal(homes.watches('shop'), false)
})

test('a count that resets when a node restarts is not treated as a conflict', () => {
  const homes = new TableAffinity()
  const told = (count: number) => [{ database: 'shop', table: 'public.hot', count }]
  homes.poll(told(1_000), nodes, fair)
  homes.poll(told(1), nodes, fair)
  equal(homes.watches('shop'), false)
  homes.poll(told(2), nodes, fair)
  equal(homes.watches('shop'), true)
})

test('two pools with the same information agree, and only a departing node’s tables move', () => {
  const tables = Array.from({ length: 40 }, (_, n) => `t${n}`)
  const [one, other] = [looking(), looking()]
  one.heat(...tables)
  other.heat(...tables.toReversed())
  const before = tables.map((table) => homeOf(one.homes, table))
  deepEqual(
    tables.map((table) => homeOf(other.homes, table)),
    before,
  )
  deepEqual([...new Set(before)].sort(), nodes, 'the tables are spread over all nodes')
  one.look(1, [1, 2, 4])
  const after = tables.map((table) => homeOf(one.homes, table))
  for (const [index, node] of before.entries()) {
    if (node === 3) ok([1, 2, 4].includes(after[index] ?? 0))
    else equal(after[index], node)
  }
  one.look()
  deepEqual(
    tables.map((table) => homeOf(one.homes, table)),
    before,
    'the tables return when the node returns',
  )
})

test('contended tables that are written together, directly or transitively, share an affinity node, and other tables get none', () => {
  const { homes, look, heat } = looking()
  const tables = Array.from({ length: 12 }, (_, n) => `t${n}`)
  heat(...tables)
  ok(new Set(tables.map((table) => homeOf(homes, table))).size > 1)
  for (let n = 1; n < tables.length; n++) homes.ended('shop', new Set([`t${n}`, `t${n - 1}`, 'cold']), 1)
  look()
  equal(new Set(tables.map((table) => homeOf(homes, table))).size, 1)
  equal(homeOf(homes, 'cold'), undefined)
})

test('an overloaded node keeps fewer sessions for unrelated transactions before it admits fewer sessions', () => {
  const { homes, look, heat } = looking()
  heat('hot')
  const home = homeOf(homes, 'hot') ?? 0
  const lots = Array.from({ length: 1_000 }, (_, n) => n / 1_000)
  /** Simulates one second in which one in four transactions writes the table. */
  const second = (): void => {
    for (const [n, lot] of lots.entries()) {
      const elsewhere = ((home + (n % 3)) % nodes.length) + 1
      const isHot = n % 4 === 0
      const at = homes.admits(home, lot) && (isHot || homes.keeps(home, lot)) ? home : elsewhere
      homes.ended('shop', new Set(isHot ? ['hot'] : []), at)
    }
    look()
  }
  for (let n = 0; n < 100; n++) {
    second()
    ok(homes.admits(home, 0.999), 'sessions that need the affinity node are admitted')
  }
  const kept = lots.filter((lot) => homes.keeps(home, lot)).length
  ok(kept > 0 && kept < 700, `${kept} of 1,000 sessions stay`)
})

test('an overloaded node admits fewer sessions, always the same ones, and admits more when its bound allows', () => {
  const { homes, look, heat } = looking()
  heat('hot')
  const home = homeOf(homes, 'hot') ?? 0
  const lots = Array.from({ length: 1_000 }, (_, n) => n / 1_000)
  /** Simulates one transaction per session. Admitted sessions run on the affinity node, and the rest on other nodes. */
  const second = (excess: number): number => {
    const admitted = lots.filter((lot) => homes.admits(home, lot)).length
    for (let n = 0; n < lots.length; n++)
      homes.ended('shop', new Set(['hot']), n < admitted ? home : ((home + (n % 3)) % nodes.length) + 1)
    look(1, nodes, excess)
    return admitted / lots.length
  }
  let share = 1
  for (let n = 0; n < 10; n++) share = second(fair)
  for (let n = 0; n < 60; n++) {
    share = second(fair)
    ok(share > 0.4 && share < 0.57, `the admitted share is ${share}, with a bound of 0.5`)
  }
  ok(homes.admits(home, 0))
  ok(!homes.admits(home, 0.9))
  notEqual(homes.leastLoaded(), home)
  for (let n = 0; n < 60; n++) share = second(300)
  equal(share, 1, 'all sessions are allowed')
})

test('avoided conflicts are the conflicts expected at the earlier rate minus the actual ones', () => {
  const { homes, conflicts, look } = looking()
  look()
  conflicts('hot', 50)
  look()
  for (let n = 0; n < 100; n++) homes.ended('shop', new Set(['hot']), 1)
  look(monitoringPolls - 1)
  const home = homeOf(homes, 'hot') ?? 0
  for (let n = 0; n < 200; n++) homes.ended('shop', new Set(['hot']), n < 150 ? home : (home % 4) + 1)
  conflicts('hot', 10)
  look()
  deepEqual(homes.report(), [
    {
      database: 'shop',
      table: 'hot',
      node: home,
      transactions: 200,
      transactionsBefore: 100,
      atHome: 150,
      conflicts: 10,
      conflictsBefore: 50,
      saved: 90,
    },
  ])
  homes.clear()
  deepEqual([homes.report(), homes.saved], [[], 90])
})

test('the affinity node is in the zone of the proxy, and all zones agree on one if the conflicts continue', () => {
  const zones = [
    [1, 2],
    [3, 4],
  ].map((zone) => ({ zone, homes: new TableAffinity() }))
  let count = 0
  const poll = (times: number, conflicts: number) => {
    for (let n = 0; n < times; n++) {
      count += conflicts
      for (const { zone, homes } of zones)
        homes.poll([{ database: 'shop', table: 'public.hot', count }], zone, fair, nodes)
    }
  }
  poll(1 + monitoringPolls, hotConflicts)
  // Occasional conflicts do not move the table.
  for (let n = 0; n < 2 * crossZonePolls; n++) {
    poll(2, 0)
    poll(1, 1)
  }
  for (const { zone, homes } of zones) ok(zone.includes(homeOf(homes, 'hot') ?? 0))
  poll(crossZonePolls, hotConflicts)
  poll(10, 0)
  const [one, other] = zones.map(({ homes }) => homeOf(homes, 'hot'))
  ok(one !== undefined && one === other)
})

test('an autocommit statement is routed only after frequent conflicts or an explicit lock', () => {
  const { homes, conflicts, look } = looking()
  const run = (table: string, transactionsPerConflict: number): void => {
    for (let poll = 0; poll < 2 * monitoringPolls; poll++) {
      conflicts(table, hotConflicts)
      look()
      for (let n = 0; n < hotConflicts * transactionsPerConflict; n++) homes.ended('shop', new Set([table]), 1)
    }
  }
  const isRouted = (table: string): boolean => homes.affinityNodeOf('shop', [table], true) !== undefined
  look()
  for (const table of ['locked', 'busy']) {
    run(table, 2 * frequentTransactions)
    notEqual(homeOf(homes, table), undefined)
    equal(isRouted(table), false)
  }
  homes.assignImmediately('shop', ['locked'])
  run('busy', frequentTransactions / 2)
  look(4 * monitoringPolls)
  deepEqual(['locked', 'busy'].map(isRouted), [true, true])
})
