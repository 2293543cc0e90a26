/**
 * The write node of each database and region: the node to which the cluster endpoint sends the transactions that may write or
 * lock (ADR 88). It is only a routing choice. Every node stays writable, and certification still decides.
 *
 * @module
 */
import { clusterVersions } from './cluster-version.ts'

/** The cluster version from which nodes store the assignments and accept placements from a pool. */
export const writeNodesVersion = clusterVersions['0.4.0']

export interface Assignment {
  readonly database: string
  readonly region: string
  readonly node: number
}

export interface WriteNodes {
  /** Increases with each change. */
  readonly epoch: number
  readonly assignments: readonly Assignment[]
}

/** A request that a node become a write node. */
export interface WriteNodeMove {
  readonly database: string
  /** The region of the node that is asked. */
  readonly region: string
  /** If given, nothing changes unless this is the current write node. 0 stands for none. */
  readonly from?: number
}

export const noWriteNodes: WriteNodes = { epoch: 0, assignments: [] }

export const newerWriteNodes = (one: WriteNodes, other: WriteNodes): WriteNodes =>
  other.epoch > one.epoch ? other : one

export const writeNodeOf = ({ assignments }: WriteNodes, database: string, region: string): number | undefined =>
  assignments.find((one) => one.database === database && one.region === region)?.node

const fieldsOf = (value: unknown): Readonly<Record<string, unknown>> => (typeof value === 'object' ? { ...value } : {})

/** Validates the assignments in a message. Returns undefined if it has none. */
export function parseWriteNodes(value: unknown): WriteNodes | undefined {
  const { epoch, assignments } = fieldsOf(value)
  if (typeof epoch !== 'number' || !Array.isArray(assignments)) return undefined
  return {
    epoch,
    assignments: assignments.map(fieldsOf).map(({ database, region, node }) => ({
      database: String(database),
      region: String(region),
      node: Number(node),
    })),
  }
}

/** Validates a request. Returns undefined if it is invalid. */
export function parseWriteNodeMove(value: unknown): WriteNodeMove | undefined {
  const { database, region, from } = fieldsOf(value)
  if (typeof database !== 'string' || typeof region !== 'string') return undefined
  if (from === undefined) return { database, region }
  return typeof from === 'number' && Number.isSafeInteger(from) ? { database, region, from } : undefined
}
