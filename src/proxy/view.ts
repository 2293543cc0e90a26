/**
 * The proxy's view of the cluster, parsed defensively from one JSON line of the HTTP API's `GET /watch`.
 *
 * @module
 */
import { topologyOf, type Topology } from '../core/topology.ts'
import { parseWriteNodes, type WriteNodes } from '../core/write-nodes.ts'

/** The writer of pinned endpoints. Epoch 0 means that none has been chosen yet. */
export interface Pin {
  readonly epoch: number
  readonly node: number
}

/** A node as the cluster reports it. */
export interface NodeView {
  readonly id: number
  readonly host: string
  readonly port: number
  /** True if the node is on another machine. */
  readonly far: boolean
  /** The node's region. Absent if the supervisor belongs to a release without regions. */
  readonly region?: string
  /** The state as `allwrite status` shows it, such as `serving`, `silent` or `down`. */
  readonly state: string
  /** True if the node accepts new connections. */
  readonly serving: boolean
  /** False if its agent has exited or is unresponsive. Its connections are then dead. */
  readonly alive: boolean
  /** True if the node is draining: it gets no new connections, and each session ends with its transaction. */
  readonly draining: boolean
  /** The node's lag, in journal entries. In a secondary region, it is relative to that region's most advanced node. */
  readonly lag: number
  /** The time since the node's data was last known to be current, in ms. Absent if that is unknown. */
  readonly staleMs?: number
  /** The number of client sessions from all sources. */
  readonly sessions: number
  /**
   * How many of the sessions are pool connections, in use or idle. Only a pool knows how many clients it has on the
   * node.
   */
  readonly pooled: number
  /** How many of the sessions came through a pinned endpoint. They end if another node becomes the writer. */
  readonly pinnedSessions: number
}

/** The number of transactions that lost a conflict on one table, on all nodes since their agents started. */
export interface TableConflicts {
  readonly database: string
  /** The schema-qualified name. */
  readonly table: string
  readonly count: number
}

export interface ClusterView {
  readonly nodes: readonly NodeView[]
  readonly pin: Pin
  /** Undefined while the cluster version is too low for write nodes. */
  readonly writeNodes?: WriteNodes | undefined
  /** True while new work is paused. */
  readonly paused: boolean
  /**
   * True if all remaining nodes of this region cannot reach the journal. Existing sessions can still read, and new clients should use
   * another machine.
   */
  readonly isolated: boolean
  /** True if the nodes support TLS and answer encryption requests themselves. */
  readonly tls: boolean
  /** The tables with the most conflicts. */
  readonly conflicts: readonly TableConflicts[]
  /** The region of the machine that reports this view. Absent if its supervisor belongs to a release without regions. */
  readonly region?: string
  /** True if that machine has a zone. The nodes that are not `far` are then those of its zone. */
  readonly hasZone?: boolean
  /** The region that holds the journal. It is absent if `region` is. */
  readonly primaryRegion?: string
}

export const emptyView: ClusterView = {
  nodes: [],
  pin: { epoch: 0, node: 0 },
  paused: false,
  isolated: false,
  tls: false,
  conflicts: [],
}

/** Fields with an unexpected shape get default values. @throws SyntaxError if the line is not JSON */
export function parseView(line: string): ClusterView {
  const fields = fieldsOf(JSON.parse(line))
  const { nodes, pin, paused, isolated, tls, conflicts, region, primaryRegion, hasZone } = fields
  const writeNodes = parseWriteNodes(fields['writeNodes'])
  return {
    nodes: (Array.isArray(nodes) ? nodes : []).map(parseNode),
    pin: parsePin(pin),
    ...(writeNodes && { writeNodes }),
    paused: paused === true,
    isolated: isolated === true,
    tls: tls === true,
    ...(hasZone === true && { hasZone }),
    ...(typeof region === 'string' && typeof primaryRegion === 'string' && { region, primaryRegion }),
    conflicts: (Array.isArray(conflicts) ? conflicts : []).map((one) => {
      const { database, table, count } = fieldsOf(one)
      return { database: String(database), table: String(table), count: wholeNumber(count) }
    }),
  }
}

/** Returns the nodes as seen from the region of the machine that reports the view. */
export const topologyOfView = ({ region = '', primaryRegion = region, nodes }: ClusterView): Topology =>
  topologyOf({ region, primaryRegion, peers: nodes.map((node) => ({ node: node.id, region: node.region ?? region })) })

/** Returns the region whose nodes a proxy uses: its own, or the primary region if its own has none. */
export const regionInUse = ({ region = '', primaryRegion = region, nodes }: ClusterView): string =>
  nodes.some((node) => (node.region ?? region) === region) ? region : primaryRegion

export function parsePin(value: unknown): Pin {
  const { epoch, node } = fieldsOf(value)
  return { epoch: wholeNumber(epoch), node: wholeNumber(node) }
}

/** Returns the pin with the later epoch. */
export const newerPin = (a: Pin, b: Pin): Pin => (b.epoch > a.epoch ? b : a)

function parseNode(value: unknown): NodeView {
  const fields = fieldsOf(value)
  return {
    id: wholeNumber(fields['id']),
    host: String(fields['host']),
    port: wholeNumber(fields['port']),
    far: fields['far'] === true,
    ...(typeof fields['region'] === 'string' && { region: fields['region'] }),
    state: String(fields['state']),
    serving: fields['serving'] === true,
    alive: fields['alive'] === true,
    draining: fields['draining'] === true,
    lag: wholeNumber(fields['lag']),
    ...(typeof fields['staleMs'] === 'number' && { staleMs: fields['staleMs'] }),
    sessions: wholeNumber(fields['sessions']),
    pooled: wholeNumber(fields['pooled']),
    pinnedSessions: wholeNumber(fields['pinnedSessions']),
  }
}

const fieldsOf = (value: unknown): Readonly<Record<string, unknown>> =>
  typeof value === 'object' && value !== null ? { ...value } : {}

const wholeNumber = (value: unknown): number =>
  typeof value === 'number' && Number.isSafeInteger(value) && value >= 0 ? value : 0
