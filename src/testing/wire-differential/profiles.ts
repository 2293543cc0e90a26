/**
 * The conditions under which scripts run on the cluster.
 *
 * @module
 */

export type FaultKind = 'move' | 'drain' | 'kill'

export interface Profile {
  readonly name: string
  /** Where the sessions connect. With `all nodes`, consecutive sessions use different node ports. */
  readonly target: 'endpoint' | 'small pool' | 'one node' | 'all nodes'
  /** The number of scripts that run at the same time, each in its own schema. */
  readonly lanes: number
  readonly sessionsMax: number
  /** The features that no script has. */
  readonly omit: readonly string[]
  /** The features that every script has. */
  readonly always?: readonly string[]
  /** A setting of each session, as `name=value`. */
  readonly setting?: string
  /** Whether nodes apply each other's commits late. */
  readonly lags?: boolean
  readonly writesOnAllNodes?: boolean
  /** Whether the tester writes on every node between scripts, and leaves the nodes without clients during them. */
  readonly vacatesNodes?: boolean
  readonly fault?: FaultKind
}

/** CREATE INDEX CONCURRENTLY would wait for the transactions of other lanes. */
const base = { target: 'endpoint', lanes: 4, sessionsMax: 3, omit: ['concurrently'] } as const

/** These features cause conflicts between nodes. Concurrent scripts cover those. */
const conflicting = [...base.omit, 'shared-rows', 'serializable', 'ddl']
const multiNode = { ...base, lanes: 6, lags: true, writesOnAllNodes: true, omit: conflicting }

/** If a fault ends a session, other sessions could see that before the session's own client does. */
const faulty = { ...base, lanes: 24, sessionsMax: 2, omit: [...base.omit, 'shared-advisory', 'cancel', 'idle'] }

export const profiles: readonly Profile[] = [
  { ...base, name: 'endpoint' },
  { ...base, name: 'node-port', target: 'one node' },
  { ...base, name: 'ddl', lanes: 1, omit: [], always: ['ddl'], vacatesNodes: true },
  { ...base, name: 'encodings', always: ['encoding', 'non-ascii', 'setting'] },
  // A script with two sessions could wait for a backend that it holds itself.
  { ...base, name: 'small-pool', target: 'small pool', lanes: 8, sessionsMax: 1 },
  { ...base, name: 'spread-reads', lanes: 6, lags: true, setting: 'allwrite.reads=balanced' },
  { ...multiNode, name: 'spread-writes', setting: 'allwrite.routing=balanced' },
  { ...multiNode, name: 'all-nodes', target: 'all nodes' },
  { ...faulty, name: 'move', fault: 'move' },
  { ...faulty, name: 'drain', fault: 'drain' },
  { ...faulty, name: 'kill', fault: 'kill' },
]

/** @throws RangeError if there is no such profile */
export const profileNamed = (name: string): Profile => {
  const profile = profiles.find((one) => one.name === name)
  if (profile === undefined) throw new RangeError(`there is no profile "${name}"`)
  return profile
}
