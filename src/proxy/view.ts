/**
 * The proxy's view of the cluster, parsed defensively from one JSON line of the HTTP API's `GET /watch`.
 *
 * @module
 */
import * as v from 'valibot'
import { lenient } from '../core/json-schema.ts'
import { topologyOf, type Topology } from '../core/topology.ts'
import { writeNodesSchema, type Pin } from '../core/write-nodes.ts'

export const pinSchema = lenient.object({ epoch: lenient.count, node: lenient.count })

/** How many client backends of a saturated node are using or waiting for a CPU, and how many CPUs it has. */
export const saturationSchema = v.object({ runnable: v.number(), cores: v.number() })
export type Saturation = Readonly<v.InferOutput<typeof saturationSchema>>

const nodeSchema = v.object({
  id: lenient.count,
  host: lenient.text,
  port: lenient.count,
  /** True if the node is on another machine. */
  far: lenient.flag,
  /** The address of the link on the node's machine, if the proxy should connect to the node directly (login/direct). */
  link: lenient.optional(v.object({ host: v.string(), port: v.number() })),
  /** The node's region. Absent if the supervisor belongs to a release without regions. */
  region: lenient.optional(v.string()),
  /** The failure detector's verdict, such as `serving`, `silent` or `down`. */
  state: lenient.text,
  /** True if the node accepts new connections. */
  serving: lenient.flag,
  /** False if its agent has exited or is unresponsive. Its connections are then dead. */
  alive: lenient.flag,
  /** True if the node is draining: it gets no new connections, and each session ends with its transaction. */
  draining: lenient.flag,
  /** The node's lag, in journal entries. In a secondary region, it is relative to that region's most advanced node. */
  lag: lenient.count,
  /** The time since the node's data was last known to be current, in ms. Absent if that is unknown. */
  staleMs: lenient.optional(v.number()),
  /** The number of client sessions from all sources. */
  sessions: lenient.count,
  /**
   * How many of the sessions are pool connections, in use or idle. Only a pool knows how many clients it has on the
   * node.
   */
  pooled: lenient.count,
  /** How many of the sessions came through a pinned endpoint. They end if another node becomes the writer. */
  pinnedSessions: lenient.count,
  /** The node's limit on sessions, or 0 if it is unknown. */
  sessionsMax: lenient.count,
  /** Absent unless the node is saturated. */
  saturation: lenient.optional(saturationSchema),
  /** The databases for which some proxy may be using the node as the write node (ADR 97). */
  writes: lenient.listOf(v.string()),
  /** Those in which its transactions may still hold row or table locks on which their clients rely (ADR 106). */
  locks: lenient.optional(lenient.listOf(v.string())),
})

const conflictsSchema = v.object({
  database: lenient.text,
  /** The schema-qualified name. */
  table: lenient.text,
  count: lenient.count,
})

/** A journal that continues its predecessor after a position. */
const branchSchema = v.object({ name: lenient.text, after: lenient.count })

export const viewSchema = lenient.object({
  nodes: lenient.listOf(nodeSchema),
  pin: pinSchema,
  /** Undefined until the proxy has received a view. */
  writeNodes: lenient.optional(writeNodesSchema),
  /** True if the cluster has no other proxy, so that this one knows of every commit that an endpoint has acknowledged. */
  hasOneProxy: lenient.flag,
  /** The proxy's own machine (control/machines/reachability.ts). Absent for a remote proxy, and in release 0.5.0. */
  machine: lenient.optional(v.object({ number: lenient.count, isPartitioned: lenient.flag })),
  /** True if all nodes accept direct connections. */
  acceptsDirect: lenient.optional(v.boolean()),
  /** See `ProxyOptions.id`. The proxy adds it to the view that it receives. */
  proxy: lenient.optional(v.string()),
  /** True while new work is paused. */
  paused: lenient.flag,
  /**
   * True if all remaining nodes of this region cannot reach the journal. Existing sessions can still read, and new clients should use
   * another machine.
   */
  isolated: lenient.flag,
  /** True if the nodes support TLS and answer encryption requests themselves. */
  tls: lenient.flag,
  /** The tables with the most conflicts. */
  conflicts: lenient.listOf(conflictsSchema),
  /** The region of the machine that reports this view. Absent if its supervisor belongs to a release without regions. */
  region: lenient.optional(v.string()),
  /** The region that holds the journal. It is absent if `region` is. */
  primaryRegion: lenient.optional(v.string()),
  /** The history of the nodes: the first journal of their generation, and one for each regional failover. Absent if it is unknown. */
  branches: lenient.optional(v.array(branchSchema)),
})

/** A node as the cluster reports it. */
export type NodeView = Readonly<v.InferOutput<typeof nodeSchema>>
/** The number of transactions that lost a conflict on one table, on all nodes since their agents started. */
export type TableConflicts = Readonly<v.InferOutput<typeof conflictsSchema>>
export type Branch = Readonly<v.InferOutput<typeof branchSchema>>
export type ClusterView = Readonly<v.InferOutput<typeof viewSchema>>

export const emptyView: ClusterView = v.parse(viewSchema, {})

/** Fields with an unexpected shape get default values. @throws SyntaxError if the line is not JSON */
export const parseView = (line: string): ClusterView => v.parse(viewSchema, JSON.parse(line))

/** Returns the nodes as seen from the region of the machine that reports the view. */
export const topologyOfView = ({ region = '', primaryRegion = region, nodes }: ClusterView): Topology =>
  topologyOf({ region, primaryRegion, peers: nodes.map((node) => ({ node: node.id, region: node.region ?? region })) })

/** Returns the region whose nodes a proxy uses: its own, or the primary region if its own has none. */
export const regionInUse = ({ region = '', primaryRegion = region, nodes }: ClusterView): string =>
  nodes.some((node) => (node.region ?? region) === region) ? region : primaryRegion

/** Returns the last position that two histories have in common, or Infinity if they are the same. */
export function lastSharedPosition(one: readonly Branch[], other: readonly Branch[]): number {
  const isShared = ({ name }: Branch) => [one, other].every((all) => all.some((branch) => branch.name === name))
  return Math.min(...[...one, ...other].filter((branch) => !isShared(branch)).map(({ after }) => after))
}

export const parsePin = (value: unknown): Pin => v.parse(pinSchema, value)

/** Returns the pin with the later epoch. */
export const newerPin = (a: Pin, b: Pin): Pin => (b.epoch > a.epoch ? b : a)
