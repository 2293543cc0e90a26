/**
 * The API routes that need a login (api.ts): the level that each requires, and the validation of its input.
 *
 * @module
 */
import * as v from 'valibot'
import type { Commands, Conflicts, NodeActionRequest, PreviewRequest, Queries } from '../api.ts'
import { mistakeSql } from '../demo/mistake.ts'
import type { Level, Viewer } from './access/authenticator.ts'
import type { Cluster } from './cluster.ts'
import { HttpError } from './http/errors.ts'
import { integer, oneOf, parseInput, text } from './http/input.ts'
import { eventOf } from './monitor/events.ts'
import { historySecondsMax } from './monitor/intervals.ts'
import { loadDimensions } from './monitor/load-history.ts'
import type { Monitor } from './monitor/monitor.ts'
import type { Catalog } from './sql/catalog.ts'
import type { Connections } from './sql/connections.ts'
import { SessionList } from './sql/sessions.ts'
import { readSizes } from './sql/sizes.ts'
import { StatementStatistics } from './sql/statements.ts'
import { TimeTravel } from './sql/time-travel.ts'
import { findTransactions, previewUndo, runUndo } from './sql/undo.ts'

export interface Route<Response extends object = object> {
  readonly level: Level
  readonly handle: (input: unknown, viewer: Viewer) => Response | Promise<Response>
}

type RoutesOf<Contract extends { readonly [Name in keyof Contract]: { readonly response: object } }> = {
  readonly [Name in keyof Contract]: Route<Contract[Name]['response']>
}

export interface RouteServices {
  readonly cluster: Cluster
  readonly monitor: Monitor
  readonly catalog: Catalog
  readonly connections: Connections
}

/** Returns the routes by method and path, such as `GET overview`. */
export function createRoutes({ cluster, monitor, catalog, connections }: RouteServices): ReadonlyMap<string, Route> {
  const sessions = new SessionList(cluster, connections)
  const statements = new StatementStatistics(connections)
  const timeTravel = new TimeTravel(cluster, connections)
  const audit = (viewer: Viewer, what: string, node: string | null = null): void =>
    monitor.record(eventOf('action', 'info', `${what} by ${nameOf(viewer)}`, node))

  const queries: RoutesOf<Omit<Queries, 'session'>> = {
    overview: { level: 'status', handle: () => monitor.overview(catalog.databases) },
    history: { level: 'status', handle: (input) => monitor.history(secondsOf(input)) },
    events: { level: 'status', handle: () => ({ events: monitor.events.latest() }) },
    conflicts: {
      level: 'read',
      handle(input, { access }) {
        const conflicts = monitor.conflicts(secondsOf(input))
        return access === 'admin' ? conflicts : withoutKeys(conflicts)
      },
    },
    load: {
      level: 'read',
      handle(input) {
        const { to, by, ...filter } = parseInput(loadInput, input)
        return monitor.load({ seconds: secondsOf(input), to, by, filter })
      },
    },
    sizes: {
      level: 'read',
      handle: (input, { identity }) =>
        readSizes(connections, identity(), parseInput({ database: text, search: optionalText }, input)),
    },
    sessions: {
      level: 'read',
      handle: (input, { identity, access }) => sessions.list(identity(), access, parseInput(sessionsInput, input)),
    },
    statements: {
      level: 'read',
      handle: (input, { identity, access }) => statements.list(identity(), access, parseInput(statementsInput, input)),
    },
    timeline: { level: 'read', handle: () => timeTravel.timeline() },
    tables: {
      level: 'read',
      handle(input, { identity }) {
        const { database, search } = parseInput({ database: text, search: optionalText }, input)
        return timeTravel.tables(identity(), database, search)
      },
    },
  }

  const commands: RoutesOf<Omit<Commands, 'login' | 'logout'>> = {
    'sessions/signal': {
      level: 'admin',
      async handle(input, viewer) {
        const request = parseInput(signalInput, input)
        const { signal, pid } = request
        const signalled = await sessions.signal(viewer.identity(), request)
        if (signalled)
          audit(
            viewer,
            signal === 'cancel' ? `The query of session ${pid} was cancelled` : `Session ${pid} was terminated`,
          )
        return { signalled }
      },
    },
    'backtrack/preview': {
      level: 'admin',
      handle: (input, { identity }) => timeTravel.preview(identity(), { ...scopeOf(input), target: targetOf(input) }),
    },
    'backtrack/run': {
      level: 'admin',
      async handle(input, viewer) {
        const result = await timeTravel.backtrack(viewer.identity(), {
          ...scopeOf(input),
          ...parseInput({ position: positionSchema }, input),
        })
        const { database, table = 'all tables', position, undoPosition } = result
        const what = `Backtrack of ${table} in database "${database}" to position ${position} by ${nameOf(viewer)}`
        if (undoPosition !== null)
          monitor.record(eventOf('backtrack', 'warning', `${what}; position ${undoPosition} undoes it`))
        return result
      },
    },
    'undo/search': {
      level: 'admin',
      handle(input, { identity }) {
        const search = { ...scopeOf(input), ...parseInput(transactionsInput, input) }
        if ((search.since ?? 0) > (search.until ?? Infinity))
          throw new HttpError(400, 'the period ends before it begins')
        return connections.use(identity(), search.database, (connection) => findTransactions(connection, search))
      },
    },
    'undo/preview': {
      level: 'admin',
      handle(input, { identity }) {
        const request = parseInput(undoInput, input)
        return connections.use(identity(), request.database, (connection) => previewUndo(connection, request))
      },
    },
    'undo/run': {
      level: 'admin',
      async handle(input, viewer) {
        const request = parseInput(undoInput, input)
        const { database, ids } = request
        const report = await connections.use(viewer.identity(), database, (connection) => runUndo(connection, request))
        const what = `Undo of transaction ${ids[0]}${ids.length > 1 ? ` and ${ids.length - 1} more` : ''} in database "${database}"`
        const counts = `rows changed: ${report.rowCount}, skipped: ${report.conflicts}`
        if (report.rowCount > 0)
          monitor.record(eventOf('backtrack', 'warning', `${what} by ${nameOf(viewer)}; ${counts}`))
        return report
      },
    },
    'demo/mistake': {
      level: 'admin',
      handle(_, { identity }) {
        if (cluster.demo === undefined) throw new HttpError(403, 'this action is available only in demo mode')
        return connections.use(identity(), cluster.database, (connection) => connection.query(mistakeSql, []))
      },
    },
    'row-history': {
      level: 'admin',
      handle: (input, { identity }) => timeTravel.rowHistory(identity(), parseInput(rowInput, input)),
    },
    'nodes/action': {
      level: 'admin',
      handle(input, viewer) {
        const request = nodeActionOf(input, cluster)
        const node = request.action === 'add' ? null : request.node
        const action = `Action "${request.action}"${node === null ? '' : ` on ${node}`}`
        audit(viewer, `${action} was requested`, node)
        return monitor.operations.start(request, (error) => {
          const outcome = error === null ? 'has finished' : `failed: ${error.message}`
          monitor.record(eventOf('action', error === null ? 'info' : 'warning', `${action} ${outcome}`, node))
        })
      },
    },
  }

  const prefixed = (method: string, routes: Readonly<Record<string, Route>>) =>
    Object.entries(routes).map(([path, route]) => [`${method} ${path}`, route] as const)
  return new Map([...prefixed('GET', queries), ...prefixed('POST', commands)])
}

const nameOf = ({ role }: Viewer): string => (role === null ? 'a user with a one-time link' : `role "${role}"`)

const optionalText = v.nullish(text, '')

const secondsOf = (input: unknown): number =>
  parseInput({ seconds: v.nullish(integer(60, historySecondsMax), 3_600) }, input).seconds

const page = (limitDefault: number, limitMax: number) => ({
  search: optionalText,
  offset: v.nullish(integer(0, 1_000_000), 0),
  limit: v.nullish(integer(1, limitMax), limitDefault),
})

const loadInput = {
  to: v.nullish(integer(0, Number.MAX_SAFE_INTEGER), Number.MAX_SAFE_INTEGER),
  by: v.nullish(oneOf(loadDimensions), 'wait'),
  ...v.entriesFromList(loadDimensions, optionalText),
}
const sessionsInput = {
  show: v.nullish(oneOf(['all', 'active', 'blocking']), 'all'),
  node: optionalText,
  ...page(100, 500),
}
const statementsInput = { sort: v.nullish(oneOf(['totalMs', 'meanMs', 'calls', 'rows']), 'totalMs'), ...page(50, 200) }
const signalInput = {
  signal: oneOf(['cancel', 'terminate']),
  pid: integer(1, 2 ** 31 - 1),
  backendStart: integer(0, Number.MAX_SAFE_INTEGER),
  clientId: v.optional(text),
  queryStart: v.nullish(integer(0, Number.MAX_SAFE_INTEGER)),
}
const rowInput = { database: text, table: text, key: v.pipe(v.array(text), v.nonEmpty('must not be empty')) }

/** An empty table name is rejected, so that a mistake cannot widen a backtrack to all tables. */
function scopeOf(input: unknown): Pick<PreviewRequest, 'database' | 'table'> {
  const { database, table } = parseInput(
    { database: text, table: v.nullish(v.pipe(text, v.nonEmpty('must not be empty'))) },
    input,
  )
  return table == null ? { database } : { database, table }
}

/** The limits are those of `allwrite.past_target()`: 15 digits, and a year with four. */
const positionSchema = integer(0, 10 ** 15 - 1)
const timeSchema = integer(0, Date.UTC(9999, 0))

const transactionsInput = {
  since: v.optional(timeSchema),
  until: v.optional(timeSchema),
  role: optionalText,
  kind: v.optional(oneOf(['insert', 'update', 'delete', 'truncate', 'ddl', 'large object'])),
  sort: oneOf(['newest', 'oldest', 'largest']),
}
const undoInput = {
  database: text,
  ids: v.pipe(
    v.array(v.pipe(text, v.regex(/^\d{1,15}(?::\d{1,6})?$/, 'must be an ID such as 4711 or 4711:2'))),
    v.nonEmpty('must not be empty'),
    v.maxLength(500, 'must have at most 500 transactions'),
  ),
  skipConflicts: v.nullish(v.boolean('must be true or false'), false),
}

function targetOf(input: unknown): PreviewRequest['target'] {
  const { time } = parseInput({ target: v.object({ time: v.nullish(timeSchema) }) }, input).target
  return time == null ? parseInput({ target: v.object({ position: positionSchema }) }, input).target : { time }
}

const withoutKeys = (conflicts: Conflicts): Conflicts => ({
  ...conflicts,
  recent: conflicts.recent.map((conflict) => ({ ...conflict, key: null })),
})

function nodeActionOf(input: unknown, cluster: Cluster): NodeActionRequest {
  const { action } = parseInput(
    { action: oneOf(['drain', 'undrain', 'restart', 'start', 'add', 'kill', 'write-node']) },
    input,
  )
  if (action === 'kill' && cluster.demo === undefined)
    throw new HttpError(403, 'the console kills nodes only in demo mode', 'Use "allwrite kill".')
  const { nodes, machines } = cluster.snapshot()
  const idsOf = (members: readonly { readonly info: { readonly id: string } }[]) => members.map(({ info }) => info.id)
  if (action !== 'add') return { action, ...parseInput({ node: oneOf(idsOf(nodes)) }, input) }
  const { machine } = parseInput({ machine: v.nullish(oneOf(idsOf(machines))) }, input)
  return machine == null ? { action } : { action, machine }
}
