/**
 * Generates the history of a seed. Pure.
 *
 * Each choice has its own random numbers, derived from the seed and the choice's name. If a step or a generator is
 * omitted, the rest of the history therefore stays as it was, which the shrinker relies on.
 *
 * @module
 */
import { createHash } from 'node:crypto'
import { createRandom, type Random } from '../../core/testing/random.ts'
import { unusualSettings as settings } from '../session-settings.ts'
import { createFixtures } from './fixtures.ts'
import type { Form, History, Port, Statement, Step } from './history.ts'
import type { Action, Column, Context, Generator, Rows, Table } from './model.ts'
import { clientCount, historyRoutes, routes, type ActionOptions } from './routes.ts'
import { schemaChanges } from './schema-changes.ts'
import { columnTypes, hasPrimaryKey, keys, layouts, traits, type Parts, type Shape } from './shapes.ts'
import { isOrdered, samples } from './values.ts'
import { insert, writes } from './writes.ts'

export interface GenerateOptions {
  readonly nodes: number
  /** If a table of generators contains some of these names, only those are chosen from it, where they fit. */
  readonly only?: readonly string[]
  /** The generators and steps to leave out. */
  readonly omit?: readonly string[]
}

export const generatorNames: readonly string[] = [
  layouts,
  keys,
  columnTypes,
  traits,
  writes,
  schemaChanges,
  routes,
  historyRoutes,
  settings,
].flatMap((table) => Object.keys(table))

/** The number of routes in a history. A restore is expensive, so its history has three times as many. */
const routeCount = 6
/** The maximum number of writes and schema changes of one route. */
const slotsPerRoute = 16
/** The number of consecutive seeds that use the same kind of cluster. Every fourth series has a backtrack window. */
const seriesLength = 50

const baseColumns: readonly Column[] = [
  { name: 'id', definition: 'int NOT NULL', fixed: true, value: (id) => id },
  { name: 'n', definition: 'int NOT NULL', value: (id, random) => `(${id} + ${random.int(10)}) % 10` },
  { name: 'pad', definition: 'text', value: () => `''` },
]

/** The state of one history while it is generated. */
class Draft {
  readonly seed: number
  readonly only: readonly string[]
  readonly nodes: readonly number[]
  readonly #omit: readonly string[]
  /** The generators and steps in use. */
  readonly parts = new Set<string>()
  /** Properties of the history that `Table.has` reports besides its parts. */
  readonly modes = new Set<string>()
  readonly fixtures = new Set<string>()
  readonly shapes: Parts[] = []

  constructor(seed: number, { nodes, only = [], omit = [] }: GenerateOptions) {
    this.seed = seed
    this.only = only
    this.nodes = Array.from({ length: nodes }, (_, i) => i + 1)
    this.#omit = omit
  }

  random(choice: string): Random {
    return createRandom(createHash('sha256').update(`${this.seed} ${choice}`).digest().readUInt32BE())
  }

  /** Adds a part to the history and returns true, unless the part is omitted. */
  include(name: string): boolean {
    if (this.#omit.includes(name)) return false
    this.parts.add(name)
    return true
  }

  /** Chooses up to `count` generators by weighted sampling (Efraimidis and Spirakis), and drops the omitted ones. */
  choose<T extends Generator>(
    choice: string,
    candidates: readonly (readonly [string, T])[],
    count = 1,
  ): (readonly [string, T])[] {
    const { table } = this
    const fitting = candidates.filter(([, { fits }]) => fits?.(table) ?? true)
    const wanted = fitting.filter(([name]) => this.only.includes(name))
    return (wanted.length > 0 ? wanted : fitting)
      .map((entry) => ({ entry, key: this.random(`${choice} ${entry[0]}`).next() ** (1 / (entry[1].weight ?? 1)) }))
      .sort((a, b) => b.key - a.key)
      .slice(0, wanted.length > 0 ? Math.max(count, 1) : count)
      .map(({ entry }) => entry)
      .filter(([name]) => this.include(name))
  }

  get columns(): readonly Column[] {
    return [...baseColumns, ...this.shapes.flatMap(({ columns = [] }) => columns)]
  }

  get table(): Table {
    const has = (name: string): boolean => this.modes.has(name) || (name !== 'backtrack' && this.parts.has(name))
    return {
      has,
      columns: this.columns.flatMap(({ value, ...column }) => (value === undefined ? [] : [{ ...column, value }])),
      hasArbiter: hasPrimaryKey({ has }) || has('unique-key'),
      isPartitioned: this.shapes.some(({ partitionBy }) => partitionBy !== undefined),
    }
  }

  context(choice: string): Context {
    return {
      random: this.random(choice),
      table: this.table,
      use: (fixture) => {
        this.fixtures.add(fixture)
        return fixture
      },
      identify: (table) => (this.parts.has('cdc') ? [`ALTER TABLE ${table} REPLICA IDENTITY FULL`] : []),
    }
  }

  port(choice: string): Port {
    return this.random(`${choice} port`).pick<Port>([...this.nodes, 'endpoint'])
  }
}

const addShapes = (draft: Draft, group: string, table: Readonly<Record<string, Shape>>, count: number): void => {
  for (const [name, { make }] of draft.choose(group, Object.entries(table), count)) {
    const partitionColumns = draft.shapes.flatMap(({ partitionBy }) => partitionBy?.columns ?? [])
    const orderedTypes = Object.entries(samples).flatMap(([type, one]) => (isOrdered(one) ? [[type, {}] as const] : []))
    draft.shapes.push(
      make({
        ...draft.context(name),
        unique: (...columns) => [...new Set([...columns, ...partitionColumns])].join(', '),
        ordered: () =>
          samples[draft.choose(`${name} type`, orderedTypes)[0]?.[0] ?? ''] ?? { type: 'int', values: ['0'] },
      }),
    )
  }
}

const rowsOf = (draft: Draft, slot: number, client: number | undefined): Rows => {
  const random = draft.random(`rows ${slot}`)
  const first = 100 + slot * 5 * clientCount
  const some = random.pick([
    `id = ${1 + random.int(12)}`,
    `id % 3 = ${random.int(3)}`,
    `id % 5 = ${random.int(5)}`,
    `n > ${random.int(9)}`,
  ])
  const [width, count] = [random.pick([0, 3]), random.pick([1, 2, 5])]
  if (client === undefined)
    return { slot, width, some, fresh: `${first}, ${first + count - 1}`, mixed: `${5 + random.int(6)}, 15` }
  return {
    slot,
    width,
    some: `id % ${clientCount} = ${client}`,
    fresh: `${first + client}, ${first + count * clientCount - 1}, ${clientCount}`,
    mixed: `${client === 0 ? clientCount : client}, 19, ${clientCount}`,
  }
}

const stepsOfRoute = (draft: Draft, index: number): Step[] => {
  const label = `step ${index}`
  if (!draft.include(label)) return []
  let slot = index * slotsPerRoute
  const act =
    (actions: Readonly<Record<string, Action>>) =>
    (form: Form, { among, client, ...rows }: ActionOptions = {}): Statement[] => {
      slot += 1
      const suitable = Object.entries(actions).filter(
        ([name, { forms }]) => (among?.includes(name) ?? true) && (forms?.includes(form) ?? true),
      )
      return draft.choose(`slot ${slot}`, suitable).flatMap(([generator, { make }]) =>
        make({ ...draft.context(`slot ${slot}`), ...rowsOf(draft, slot, client), ...rows }).map((made) => ({
          ...(typeof made === 'string' ? { sql: made } : made),
          ...(client === undefined ? {} : { client }),
          generator,
        })),
      )
    }
  return draft.choose(label, Object.entries(routes)).flatMap(([route, { make }]) =>
    make({
      random: draft.random(label),
      table: draft.table,
      nodes: draft.nodes,
      port: draft.port(label),
      firstId: 100_000 + index * 10_000,
      write: act(writes),
      schemaChange: act(schemaChanges),
    }).map((step) => ({ route, ...step, part: label })),
  )
}

/** Returns the steps that create the fixtures and the table, and insert its first rows. */
const setUpSteps = (draft: Draft): Step[] => {
  const all = (part: 'constraints' | 'leaves' | 'after' | 'afterRows' | 'admin'): string[] =>
    draft.shapes.flatMap((shape) => shape[part] ?? [])
  const context = draft.context('set-up')
  const partitionKey = draft.shapes.find(({ partitionBy }) => partitionBy)?.partitionBy?.key
  const elements = [...draft.columns.map(({ name, definition }) => `${name} ${definition}`), ...all('constraints')]
  const create = [
    `CREATE TABLE t (${elements.join(', ')})${partitionKey === undefined ? '' : ` PARTITION BY ${partitionKey}`}`,
    ...all('after'),
    ...(hasPrimaryKey(context.table) ? [] : ['t', ...all('leaves')].flatMap(context.identify)),
  ]
  const fill = insert({ ...context, ...rowsOf(draft, 0, undefined) }, '1, 12')
  // The partition of an enum label depends on its OID, which differs from that on the plain server.
  const viaRoot = context.table.has('hash-by-enum') || draft.random('publication').chance(0.3)
  const publish = `CREATE PUBLICATION feed FOR TABLES IN SCHEMA h WITH (publish_via_partition_root = ${viaRoot}, publish_generated_columns = stored)`
  const step = (form: Form, texts: readonly string[]): Step => ({
    route: 'set-up',
    port: draft.random('set-up port').pick(draft.nodes),
    form,
    statements: texts.map((sql) => ({ sql, generator: 'set-up' })),
  })
  // A new enum label cannot be used before it is committed.
  return [
    { ...step('string', []), statements: createFixtures(draft.fixtures) },
    ...(draft.random('set-up form').chance(0.3)
      ? [step('transaction', [...create, fill]), step('string', all('afterRows'))]
      : [step('string', create), step('autocommit', [fill]), step('string', all('afterRows'))]),
    { ...step('autocommit', [...(context.table.has('cdc') ? [publish] : []), ...all('admin')]), admin: true },
  ]
}

/** Decides whether the history takes a route that applies to all of its steps. */
const takes = (draft: Draft, route: keyof typeof historyRoutes): boolean =>
  (draft.only.includes(route) || draft.random(route).chance(historyRoutes[route])) && draft.include(route)

export const generateHistory = (seed: number, options: GenerateOptions): History => {
  const draft = new Draft(seed, options)
  const backtrackWindow = draft.only.includes('backtrack') || Math.floor(seed / seriesLength) % 4 === 3
  const restore = takes(draft, 'restore')
  const consumer = takes(draft, 'cdc') ? draft.random('consumer').pick(draft.nodes) : undefined
  // The plain server cannot publish the changes of a backtrack.
  if (backtrackWindow && consumer === undefined) draft.modes.add('backtrack')
  addShapes(draft, 'layout', layouts, 1)
  addShapes(draft, 'key', keys, 1)
  addShapes(draft, 'types', columnTypes, 1 + draft.random('type count').int(5))
  addShapes(draft, 'traits', traits, draft.random('trait count').int(5))
  const unusual = draft
    .choose(
      'settings',
      // Each node compresses values itself, and CDC omits an unchanged value only if it is stored out of line.
      Object.keys(settings)
        .filter((name) => consumer === undefined || name !== 'default_toast_compression')
        .map((name) => [name, {}] as const),
      draft.random('setting count').pick([0, 0, 2, 5]),
    )
    .map(([name]) => `SET ${name} = ${draft.random(name).pick(settings[name] ?? [])}`)
  const steps = Array.from({ length: routeCount * (restore ? 3 : 1) }, (_, index) => stepsOfRoute(draft, index)).flat()
  const needed = new Set(draft.shapes.flatMap((shape) => shape.settings ?? []))
  // The pool pins a session that changes a setting after SET ROLE.
  const ordered = [...unusual, ...needed].sort(
    (a, b) => Number(a.startsWith('SET ROLE')) - Number(b.startsWith('SET ROLE')),
  )
  return {
    seed,
    settings: ordered.map((sql) => ({ sql, generator: 'set-up' })),
    steps: [...setUpSteps(draft), ...steps].filter(({ statements }) => statements.length > 0),
    consumer,
    restore,
    backtrackWindow,
    parts: [...draft.parts],
  }
}
