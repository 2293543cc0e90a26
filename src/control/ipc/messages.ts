/**
 * Messages between the supervisor and its processes (channel.ts).
 *
 * @module
 */
import * as v from 'valibot'
import type { DatabaseCounters } from '../../console/server/cluster.ts'
import type { EventQueueCounts } from '../../core/event-queue.ts'
import { lenient, tryParseAs, wholeNumber } from '../../core/json-schema.ts'
import { slotStatusSchema } from '../../core/slot-status.ts'
import { summarySchema } from '../../core/verification.ts'
import { writeNodesSchema } from '../../core/write-nodes.ts'
import type { RegionJournalStatus } from '../../journal/regions/service.ts'
import type { ProxyStatus } from '../../proxy/index.ts'
import { pinSchema, saturationSchema } from '../../proxy/view.ts'

const { count, flag, listOf, number, object, optional, orNull, text } = lenient

const agentStates = ['starting', 'catching_up', 'serving', 'inconsistent', 'stopping'] as const

/** The state of a node, as reported by its agent. */
export type AgentState = (typeof agentStates)[number]

/** Counters for one database since the agent started. */
export interface DatabaseCounts extends DatabaseCounters {
  /** Present if the cluster has an aws.json. */
  readonly events?: EventQueueCounts
}

const countsSchema: v.GenericSchema<unknown, DatabaseCounts> = v.object({
  database: text,
  committed: count,
  conflicts: listOf(v.object({ table: text, reason: text, count })),
  events: v.exactOptional(object({ waiting: count, held: count, oldestSeconds: count })),
  latency: object({ buckets: listOf(count), sumMs: number }),
  winners: listOf(v.object({ node: count, count })),
  retried: count,
  recent: listOf(v.object({ number: count, table: text, reason: text, winner: count, key: orNull(v.string()) })),
})

const loadSchema = listOf(v.object({ wait: text, statement: text, role: text, database: text, count }))

const agentStatusSchema = v.object({
  type: v.literal('status'),
  state: v.picklist(agentStates),
  /** The position up to which the node has applied the journal without gaps. */
  position: wholeNumber,
  /** The journal's last position that the agent knows of. */
  journalPosition: count,
  /** The number of journal bytes that the node has not applied yet. */
  lagBytes: count,
  postgresPid: orNull(wholeNumber),
  /** The number of client sessions. */
  sessions: count,
  /** How many of the sessions are pool connections. */
  pooled: count,
  /** How many of the sessions are bound to an epoch of the single-writer endpoint. */
  pinnedSessions: count,
  /** Whether the node is draining. */
  draining: flag,
  /** How long the node's PostgreSQL server has not responded to the agent, in ms. */
  serverSilentMs: count,
  /** Present while clients' queries saturate the node's CPUs (ADR 100). */
  saturation: optional(saturationSchema),
  note: optional(v.string()),
  /** The earliest backtrack point: its position, and its Unix time in ms. */
  earliest: optional(v.object({ position: wholeNumber, ms: wholeNumber })),
  /** The result of the latest verification that the node knows of. */
  verification: optional(summarySchema),
  slots: optional(v.array(slotStatusSchema)),
  /** The writer of the single-writer endpoints as of `position`. Epoch 0 means that there is none. */
  pinned: pinSchema,
  /** The write nodes as of `position`. Absent if the agent is starting. */
  writeNodes: optional(writeNodesSchema),
  /** The databases in `writeNodes` that have been dropped or renamed. The next move forgets them. */
  droppedDatabases: optional(listOf(v.string())),
  /** The databases for which pools use the node as the write node (ADR 97). */
  claims: optional(listOf(v.string())),
  /** Those of the claims whose transactions may still hold row or table locks (ADR 106). */
  locks: optional(listOf(v.string())),
  sessionsMax: optional(wholeNumber),
  counts: listOf(countsSchema),
  /** The time since the agent started. */
  uptimeMs: number,
  /** The latest sample of the active sessions. */
  load: loadSchema,
  postgresVersion: v.optional(text),
})

export type AgentStatus = Readonly<v.InferOutput<typeof agentStatusSchema>>

const poolStatusSchema = v.object({
  failovers: object({ lost: count, replayed: count, differed: count, committed: count, masked: count, unknown: count }),
  pins: listOf(v.tuple([text, count])),
  activity: object({ load: loadSchema, pinnedClients: listOf(text), failedReplays: count }),
  admission: object({ waiting: count, delayed: count, waitedMs: number, refused: count }),
  balancing: object({
    atHome: count,
    homes: listOf(v.object({ database: text, table: text, node: count })),
  }),
})

const proxyStatusSchema: v.GenericSchema<unknown, ProxyStatus> = object({
  endpoints: listOf(
    v.object({
      name: text,
      kind: v.fallback(v.picklist(['cluster', 'reader', 'pinned', 'any']), 'cluster'),
      port: count,
      clients: count,
      waiting: count,
      connections: listOf(v.tuple([count, count])),
      pool: v.exactOptional(poolStatusSchema),
    }),
  ),
  pinnedMoves: count,
  pin: pinSchema,
})

const regionStatusSchema: v.GenericSchema<unknown, RegionJournalStatus> = v.object({
  stamp: text,
  position: count,
  contactAgeMs: orNull(wholeNumber),
  confirmedAgeMs: count,
  isSealed: flag,
  isReplicated: flag,
  isRpoBlocked: flag,
  receivedBytes: count,
  divergence: v.exactOptional(text),
})

const childMessageSchema = v.variant('type', [
  // Sent on each new connection, after the latest earlier messages have been replayed.
  v.object({ type: v.literal('here') }),
  v.object({
    type: v.literal('progress'),
    text,
    /** True if the start-up time depends on the size of the data or the journal. */
    joining: flag,
    /** Set if the start cannot continue, because the data has diverged. It applies until the next progress message. */
    inconsistent: v.exactOptional(object({ rebuildAt: optional(v.string()) })),
  }),
  // The journal and the proxy send no `postgresPid`.
  v.object({ type: v.literal('ready'), postgresPid: orNull(wholeNumber) }),
  // Sent every `statusEveryMs` and on every change.
  agentStatusSchema,
  // Sent by the proxy every second. Release 0.5.0 omits `id`.
  v.object({ type: v.literal('proxy'), id: v.optional(text), status: proxyStatusSchema }),
  // Sent by the journal: the current problem with its etcd, if any. If `isAway` is true, commits are waiting for etcd.
  v.object({ type: v.literal('trouble'), text: orNull(v.string()), isAway: flag }),
  // Sent by the journal every 100 ms if the cluster has regions.
  v.object({ type: v.literal('region'), status: regionStatusSchema }),
  // An error that the user must see, after which the process exits. If `mayPass` is true, the process needs other machines, which
  // may still come up.
  v.object({ type: v.literal('fatal'), message: text, mayPass: flag }),
])

const parentMessageSchema = v.variant('type', [
  // To an agent. Open transactions may take `drainMs` to finish, and 0 rolls them back at once. A second message may shorten it.
  v.object({ type: v.literal('stop'), drainMs: count }),
  // To an agent: start or stop draining.
  v.object({ type: v.literal('drain'), wanted: flag }),
  // To an agent: this machine has been without quorum for some time. Repeated for as long as that lasts.
  v.object({ type: v.literal('cut_off') }),
  // To an agent: these nodes are down or unresponsive, and these machines are gone (ADR 121). Repeated for as long as there are any.
  v.object({
    type: v.literal('failed_nodes'),
    nodes: listOf(wholeNumber),
    goneMachines: v.optional(listOf(wholeNumber)),
  }),
  // To an agent: the IDs of the cluster's proxies that may be running (ADR 119). Sent after each change, and repeated.
  v.object({ type: v.literal('proxies'), ids: listOf(text) }),
  // To the journal: the etcd membership has changed.
  v.object({ type: v.literal('etcd'), address: text }),
  // To the journal: the configuration has changed. It closes and reopens with it, in the same process.
  v.object({ type: v.literal('reopen') }),
  // To the journal: the region settings have changed. It reopens only if its kind has changed.
  v.object({ type: v.literal('reconfigure') }),
  // To the proxy: the run-time endpoints or settings in the configuration file have changed.
  v.object({ type: v.literal('configure') }),
  // The supervisor is shutting down. If it exits before it has stopped the child, the child exits too.
  v.object({ type: v.literal('leave') }),
])

/** Child → supervisor. */
export type ChildMessage = Readonly<v.InferOutput<typeof childMessageSchema>>
/** Supervisor → child. */
export type ParentMessage = Readonly<v.InferOutput<typeof parentMessageSchema>>

export const statusEveryMs = 250

/** Validates a child's message. Returns undefined if it is invalid. */
export const parseChildMessage = (value: unknown): ChildMessage | undefined => tryParseAs(childMessageSchema, value)

/** Validates a supervisor's message. Returns undefined if it is invalid. */
export const parseParentMessage = (value: unknown): ParentMessage | undefined => tryParseAs(parentMessageSchema, value)

/** Returns a text that changes whenever a status has news that proxies may be waiting for. */
export const handoverStateOf = (status: AgentStatus | null | undefined): string =>
  JSON.stringify([
    status?.pinnedSessions === 0,
    status?.writeNodes?.epoch,
    status?.claims?.length,
    status?.locks?.length,
  ])
