/**
 * The API routes that need a login (api.ts): the level that each requires, and the validation of its input.
 *
 * @module
 */
import type { Commands, Conflicts, NodeActionRequest, Queries } from '../api.ts'
import type { Level, Viewer } from './access/authenticator.ts'
import type { Cluster } from './cluster.ts'
import { HttpError } from './http/errors.ts'
import type { Input } from './http/input.ts'
import { eventOf } from './monitor/events.ts'
import { historySecondsMax } from './monitor/metric-history.ts'
import type { Monitor } from './monitor/monitor.ts'
import type { Catalog } from './sql/catalog.ts'
import type { Connections } from './sql/connections.ts'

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
export function createRoutes({ cluster, monitor, catalog }: RouteServices): ReadonlyMap<string, Route> {
  const audit = (viewer: Viewer, text: string, node: string | null = null): void =>
    monitor.record(eventOf('action', 'info', `${text} by ${nameOf(viewer)}`, node))

  const queries: Partial<RoutesOf<Omit<Queries, 'session'>>> = {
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
  }

  const commands: Partial<RoutesOf<Omit<Commands, 'login' | 'logout'>>> = {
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

const withoutKeys = (conflicts: Conflicts): Conflicts => ({
  ...conflicts,
  recent: conflicts.recent.map((conflict) => ({ ...conflict, key: null })),
})

function nodeActionOf(input: Input, cluster: Cluster): NodeActionRequest {
  const action = input.oneOf('action', ['drain', 'undrain', 'restart', 'start', 'add', 'kill'])
  if (action === 'kill' && cluster.demo === undefined)
    throw new HttpError(403, 'the console kills nodes only in demo mode', 'Use "allwrite kill".')
  const { nodes, machines } = cluster.snapshot()
  const idsOf = (members: readonly { readonly info: { readonly id: string } }[]) => members.map(({ info }) => info.id)
  if (action !== 'add') return { action, node: input.oneOf('node', idsOf(nodes)) }
  return input.has('machine') ? { action, machine: input.oneOf('machine', idsOf(machines)) } : { action }
}
