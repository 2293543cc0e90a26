/**
 * Defines the anomalies that a history can contain, and which of them each isolation level forbids.
 *
 * Cycles are classified by the number of anti-dependencies (rw) and by whether two of them are adjacent. This follows
 * Adya, Liskov and O'Neil, "Generalized Isolation Level Definitions" (ICDE 2000), as refined by Kingsbury and Alvaro,
 * "Elle" (VLDB 2020). Snapshot isolation forbids exactly the cycles without two adjacent rw edges (Cerone and Gotsman,
 * "Analysing Snapshot Isolation", PODC 2016). Like ww and wr, a session or real-time edge orders a commit before a
 * later start.
 *
 * @module
 */

export const cycleClasses = ['G0', 'G1c', 'G-single', 'G-nonadjacent', 'G2-item'] as const
export type CycleClass = (typeof cycleClasses)[number]

/** The ordering that a cycle needs in addition to data dependencies: none, session order or real-time order. */
export const layers = ['', '-process', '-realtime'] as const
export type Layer = (typeof layers)[number]

/**
 * The anomalies that are not cycles:
 * - `internal`: a transaction contradicts its own reads and appends.
 * - `G1a`: a read of an aborted append.
 * - `G1b`: a read of an intermediate append.
 * - `duplicate`: an append that took effect twice.
 * - `garbage`: a value that no transaction appended.
 * - `incompatible-order`: two reads of one key, of which neither is a prefix of the other.
 * - `lost`: an acknowledged append that is missing on a node at the end.
 * - `divergent`: the nodes differ at the end.
 */
const plainAnomalies = [
  'internal',
  'G1a',
  'G1b',
  'duplicate',
  'garbage',
  'incompatible-order',
  'lost',
  'divergent',
] as const
export type PlainAnomaly = (typeof plainAnomalies)[number]

export type AnomalyName = PlainAnomaly | `${CycleClass}${Layer}`

const cycles = (classes: readonly CycleClass[], ofLayers: readonly Layer[]): AnomalyName[] =>
  ofLayers.flatMap((layer) => classes.map((name): AnomalyName => `${name}${layer}`))

const unordered = ['G0', 'G1c'] as const
const snapshot = ['G0', 'G1c', 'G-single', 'G-nonadjacent'] as const
const data = [''] as const
const session = ['', '-process'] as const

/**
 * The anomalies that each level forbids. `prefix-snapshot` is the guarantee of a cluster whose nodes show prefixes of
 * one commit order: snapshot isolation, read-your-writes, and commits ordered as they were acknowledged. A read on
 * another node may be stale.
 */
const forbiddenBy = {
  'snapshot-isolation': [...plainAnomalies, ...cycles(snapshot, data)],
  'session-snapshot-isolation': [...plainAnomalies, ...cycles(snapshot, session)],
  'prefix-snapshot': [...plainAnomalies, ...cycles(snapshot, session), ...cycles(unordered, ['-realtime'])],
  'strong-snapshot-isolation': [...plainAnomalies, ...cycles(snapshot, layers)],
  serializable: [...plainAnomalies, ...cycles(cycleClasses, data)],
  'session-serializable': [...plainAnomalies, ...cycles(cycleClasses, session)],
  'strict-serializable': [...plainAnomalies, ...cycles(cycleClasses, layers)],
} as const satisfies Readonly<Record<string, readonly AnomalyName[]>>

export type Level = keyof typeof forbiddenBy

export const forbids = (level: Level, name: AnomalyName): boolean =>
  (forbiddenBy[level] as readonly AnomalyName[]).includes(name)
