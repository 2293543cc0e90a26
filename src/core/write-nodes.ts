/**
 * The write node of each database and region: the node to which the cluster endpoint sends the transactions that may write or
 * lock (ADR 88). It is only a routing choice. Every node stays writable, and certification still decides.
 *
 * @module
 */
import * as v from 'valibot'
import { clusterVersions } from './cluster-version.ts'
import { listOf, tryParseAs, wholeNumber } from './json-schema.ts'

/** The cluster version from which nodes store the assignments and accept placements from a pool. */
export const writeNodesVersion = clusterVersions['0.4.0']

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

export type Assignment = Readonly<v.InferOutput<typeof assignmentSchema>>
export type WriteNodes = Readonly<v.InferOutput<typeof writeNodesSchema>>
/** A request that a node become a write node. */
export type WriteNodeMove = Readonly<v.InferOutput<typeof moveSchema>>

export const noWriteNodes: WriteNodes = { epoch: 0, assignments: [] }

export const newerWriteNodes = (one: WriteNodes, other: WriteNodes): WriteNodes =>
  other.epoch > one.epoch ? other : one

export const writeNodeOf = ({ assignments }: WriteNodes, database: string, region: string): number | undefined =>
  assignments.find((one) => one.database === database && one.region === region)?.node

/** Validates the assignments in a message. Returns undefined if it has none. */
export const parseWriteNodes = (value: unknown): WriteNodes | undefined => tryParseAs(writeNodesSchema, value)

/** Validates a request. Returns undefined if it is invalid. */
export const parseWriteNodeMove = (value: unknown): WriteNodeMove | undefined => tryParseAs(moveSchema, value)
