/**
 * The write node of each database and region: the node to which the cluster endpoint sends the database's
 * sessions (ADR 88). It is only a routing choice. Every node stays writable, and certification still decides.
 *
 * The pinned writer is the write node of {@link allDatabases}. It is stored apart from the others, as a {@link Pin}.
 *
 * @module
 */
import * as v from 'valibot'
import { listOf, tryParseAs, wholeNumber } from './json-schema.ts'

/** Stands for the sessions of the pinned endpoints, in all databases and regions. No database has this name. */
export const allDatabases = ''

/** The pinned writer. The epoch increases with each change, and is 0 until the first one. */
export interface Pin {
  readonly epoch: number
  readonly node: number
}

const assignmentSchema = v.object({ database: v.string(), region: v.string(), node: wholeNumber })

export const writeNodesSchema = v.object({
  /** Increases with each change. */
  epoch: wholeNumber,
  assignments: listOf(assignmentSchema),
})

const moveSchema = v.object({
  database: v.string(),
  /** The region of the node that is asked. */
  region: v.string(),
  /** If given, nothing changes unless this is the current write node. 0 stands for none. */
  from: v.exactOptional(wholeNumber),
})

const blockerQuerySchema = v.object({
  /** If absent, all pooled sessions of the node count. Otherwise those that use it as the write node of these databases. */
  databases: v.exactOptional(listOf(v.string())),
  /** If true, the sessions that cannot move end as soon as they are outside a transaction. */
  ends: v.boolean(),
})

const blockerSchema = v.object({
  pid: wholeNumber,
  role: v.string(),
  database: v.string(),
  /** The client's address. */
  client: v.string(),
  reason: v.string(),
  /** True if the session can move once its transaction has ended. */
  isMovable: v.boolean(),
})

/** A request for a node's {@link MoveBlocker}s. */
export type BlockerQuery = Readonly<v.InferOutput<typeof blockerQuerySchema>>
/** A session that cannot leave its node now. */
export type MoveBlocker = Readonly<v.InferOutput<typeof blockerSchema>>
export type Assignment = Readonly<v.InferOutput<typeof assignmentSchema>>
export type WriteNodes = Readonly<v.InferOutput<typeof writeNodesSchema>>
/** A request that a node become a write node. */
export type WriteNodeMove = Readonly<v.InferOutput<typeof moveSchema>>

/** How long new transactions wait for those on the previous write node, in ms (ADR 97). */
export const handoverMsMax = 3_000
/** How long an unresponsive node, or a pool that is moving a session, keeps advisory locks, in ms. */
export const lockLeaseMs = 12_000
/** Takes the place of a node as the holder of a lock or a process ID, while a pool takes the session to another node (ADR 119). */
export const parkedHolder = 0
/** The same for the sessions of a failed node or connection, until their pool has parked them. */
export const orphanHolder = -1
/** How long a pool may take to move one session's state to another node, in ms. */
export const sessionMoveMsMax = 30_000

export const noWriteNodes: WriteNodes = { epoch: 0, assignments: [] }

export const newerWriteNodes = (one: WriteNodes, other: WriteNodes): WriteNodes =>
  other.epoch > one.epoch ? other : one

export const writeNodeOf = ({ assignments }: WriteNodes, database: string, region: string): number | undefined =>
  assignments.find((one) => one.database === database && one.region === region)?.node

/** Validates the assignments in a message. Returns undefined if it has none. */
export const parseWriteNodes = (value: unknown): WriteNodes | undefined => tryParseAs(writeNodesSchema, value)

/** Validates a request. Returns undefined if it is invalid. */
export const parseWriteNodeMove = (value: unknown): WriteNodeMove | undefined => tryParseAs(moveSchema, value)

/** Validates a request. Returns undefined if it is invalid. */
export const parseBlockerQuery = (value: unknown): BlockerQuery | undefined => tryParseAs(blockerQuerySchema, value)

/** Validates the response to that request. Returns undefined if it is invalid. */
export const parseBlockers = (value: unknown): readonly MoveBlocker[] | undefined =>
  tryParseAs(listOf(blockerSchema), value)
