/**
 * The API routes that need a login (api.ts): the level that each requires, and the validation of its input.
 *
 * @module
 */
import type { Commands, Conflicts, NodeActionRequest, PreviewRequest, Queries } from '../api.ts'
import type { Level, Viewer } from './access/authenticator.ts'
import type { Cluster } from './cluster.ts'
import { HttpError } from './http/errors.ts'
import type { Input } from './http/input.ts'
import { eventOf } from './monitor/events.ts'
import { historySecondsMax } from './monitor/metric-history.ts'
import type { Monitor } from './monitor/monitor.ts'
import type { Catalog } from './sql/catalog.ts'
import type { Connections } from './sql/connections.ts'
import { SessionList } from './sql/sessions.ts'
import { StatementStatistics } from './sql/statements.ts'
import { TimeTravel } from './sql/time-travel.ts'

export interface Route<Response extends object = object> {
  readonly level: Level
  readonly handle: (input: Input, viewer: Viewer) => Response | Promise<Response>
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
  const sessions = new SessionList(connections)
  const statements = new StatementStatistics(cluster, catalog, connections)
  const timeTravel = new TimeTravel(cluster, connections)
  const audit = (viewer: Viewer, text: string, node: string | null = null): void =>
    monitor.record(eventOf('action', 'info', `${text} by ${nameOf(viewer)}`, node))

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
    sessions: {
      level: 'read',
      handle: (input, { identity, access }) =>
        sessions.list(identity(), access, {
          show: input.oneOf('show', ['all', 'active', 'blocking'], 'all'),
          node: input.text('node', ''),
          ...pageOf(input, 100, 500),
        }),
    },
    statements: {
      level: 'read',
      handle: (input, { identity, access }) =>
        statements.list(identity(), access, {
          sort: input.oneOf('sort', ['totalMs', 'meanMs', 'calls', 'rows'], 'totalMs'),
          ...pageOf(input, 50, 200),
        }),
    },
    timeline: { level: 'read', handle: () => timeTravel.timeline() },
    tables: {
      level: 'read',
      handle: (input, { identity }) => timeTravel.tables(identity(), input.text('database'), input.text('search', '')),
    },
  }

  const commands: RoutesOf<Omit<Commands, 'login' | 'logout'>> = {
    'sessions/signal': {
      level: 'admin',
      async handle(input, viewer) {
        const signal = input.oneOf('signal', ['cancel', 'terminate'])
        const pid = input.integer('pid', 1, 2 ** 31 - 1)
        const backendStart = input.integer('backendStart', 0, Number.MAX_SAFE_INTEGER)
        const signalled = await sessions.signal(viewer.identity(), { signal, pid, backendStart })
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
      handle: (input, { identity }) =>
        timeTravel.preview(identity(), { ...scopeOf(input), target: targetOf(input.object('target')) }),
    },
    'backtrack/run': {
      level: 'admin',
      async handle(input, viewer) {
        const result = await timeTravel.backtrack(viewer.identity(), { ...scopeOf(input), position: positionOf(input) })
        const { database, table = 'all tables', position, undoPosition } = result
        const text = `Backtrack of ${table} in database "${database}" to position ${position} by ${nameOf(viewer)}`
        if (undoPosition !== null)
          monitor.record(eventOf('backtrack', 'warning', `${text}; position ${undoPosition} undoes it`))
        return result
      },
    },
    'row-history': {
      level: 'admin',
      handle: (input, { identity }) =>
        timeTravel.rowHistory(identity(), {
          database: input.text('database'),
          table: input.text('table'),
          key: input.texts('key'),
        }),
    },
    'nodes/action': {
      level: 'admin',
      handle(input, viewer) {
        const request = nodeActionOf(input, cluster)
        const node = request.action === 'add' ? null : request.node
        audit(viewer, `Action "${request.action}"${node === null ? '' : ` on ${node}`} was requested`, node)
        return monitor.operations.start(request)
      },
    },
  }

  const prefixed = (method: string, routes: Readonly<Record<string, Route>>) =>
    Object.entries(routes).map(([path, route]) => [`${method} ${path}`, route] as const)
  return new Map([...prefixed('GET', queries), ...prefixed('POST', commands)])
}

const nameOf = ({ role }: Viewer): string => (role === null ? 'a user with a one-time link' : `role "${role}"`)

const secondsOf = (input: Input): number => input.integer('seconds', 60, historySecondsMax, historySecondsMax)

const pageOf = (input: Input, limitDefault: number, limitMax: number) => ({
  search: input.text('search', ''),
  offset: input.integer('offset', 0, 1_000_000, 0),
  limit: input.integer('limit', 1, limitMax, limitDefault),
})

/** An empty table name is rejected, so that a mistake cannot widen a backtrack to all tables. */
function scopeOf(input: Input): Pick<PreviewRequest, 'database' | 'table'> {
  const database = input.text('database')
  if (!input.has('table')) return { database }
  if (input.text('table') === '') throw new HttpError(400, 'invalid request: "table" must not be empty')
  return { database, table: input.text('table') }
}

/** The limits are those of `allwrite.past_target()`: 15 digits, and a year with four. */
const positionOf = (input: Input): number => input.integer('position', 0, 10 ** 15 - 1)
const targetOf = (input: Input): PreviewRequest['target'] =>
  input.has('time') ? { time: input.integer('time', 0, Date.UTC(9999, 0)) } : { position: positionOf(input) }

const withoutKeys = (conflicts: Conflicts): Conflicts => ({
  ...conflicts,
  recent: conflicts.recent.map((conflict) => ({ ...conflict, key: null })),
})

function nodeActionOf(input: Input, cluster: Cluster): NodeActionRequest {
  const action = input.oneOf('action', ['drain', 'undrain', 'restart', 'start', 'add', 'kill', 'write-node'])
  if (action === 'kill' && cluster.demo === undefined)
    throw new HttpError(403, 'the console kills nodes only in demo mode', 'Use "allwrite kill".')
  const { nodes, machines } = cluster.snapshot()
  const idsOf = (members: readonly { readonly info: { readonly id: string } }[]) => members.map(({ info }) => info.id)
  if (action !== 'add') return { action, node: input.oneOf('node', idsOf(nodes)) }
  return input.has('machine') ? { action, machine: input.oneOf('machine', idsOf(machines)) } : { action }
}
