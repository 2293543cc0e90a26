/**
 * HTTP health checks, answered by status code alone. The paths are those of Patroni's REST API, so load balancers that
 * are configured for Patroni work unchanged. Pure.
 *
 * Every node is a writer, so each serving node responds as Patroni's primary would.
 *
 * @module
 */
import { wouldServe } from './node-report.ts'
import type { NodeState } from './status.ts'

export interface NodeHealth {
  readonly state: NodeState
  readonly draining: boolean
  /** The node's lag in journal entries. */
  readonly lag: number
  /** The node's lag in bytes. */
  readonly lagBytes: number
}

export const machineLivenessPath = '/machine/liveness'

/** Returns true if the node accepts new sessions. */
export const isReady = ({ state, draining }: Pick<NodeHealth, 'state' | 'draining'>): boolean =>
  state === 'serving' && !draining

/**
 * Returns the status code for a path, or undefined if the path is not a health check.
 * @param query the request's parameters. `lag` fails a node that lags by more than the value, and `replication_state`
 * fails a node that is not in that state. Nodes have no tags, so a tag parameter fails every node, as in Patroni.
 */
export function healthCode(path: string, query: URLSearchParams, node: NodeHealth): 200 | 503 | undefined {
  switch (path) {
    case '/':
    case '/primary':
    case '/master':
    case '/leader':
    case '/read-write':
    case '/readiness':
      return code(isReady(node))
    case '/replica':
    case '/read-only':
    // Every acknowledged commit is in the journal and no node skips it, so each node is a synchronous standby of the
    // others. Each node also applies commits at its own pace, so it passes the asynchronous checks too.
    case '/synchronous':
    case '/sync':
    case '/read-only-sync':
    case '/quorum':
    case '/read-only-quorum':
    case '/asynchronous':
    case '/async':
      return code(isReady(node) && fits(node, query))
    case '/standby-leader':
    case '/standby_leader':
      return 503
    case '/health':
      return code(wouldServe(node.state))
    case '/liveness':
      // A response proves liveness. For a node that is down or hung, the response comes from the supervisor.
      return code(node.state !== 'down' && node.state !== 'hung')
    default:
      return undefined
  }
}

const code = (well: boolean): 200 | 503 => (well ? 200 : 503)

function fits(node: NodeHealth, query: URLSearchParams): boolean {
  return [...query].every(([name, value]) => {
    if (name === 'lag') return isWithin(node, value)
    return name === 'replication_state' && value === 'streaming'
  })
}

/**
 * Checks the lag limit. A bare number counts entries, and a PostgreSQL size unit means bytes. An invalid limit passes.
 */
function isWithin({ lag, lagBytes }: NodeHealth, text: string): boolean {
  const [, number, unit] = /^\s*(\d+(?:\.\d+)?)\s*(B|kB|MB|GB|TB)?\s*$/i.exec(text) ?? []
  if (number === undefined) return true
  if (unit === undefined) return lag <= Number(number)
  return lagBytes <= Number(number) * 1024 ** ['b', 'kb', 'mb', 'gb', 'tb'].indexOf(unit.toLowerCase())
}
