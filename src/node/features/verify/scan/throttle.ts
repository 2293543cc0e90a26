/**
 * Limits the share of time in which a node scans, by sleeping after each chunk.
 *
 * @module
 */
import { availableParallelism } from 'node:os'
import type { Pace } from '../messages.ts'

/** The share of a machine's CPU time that the scans of all its nodes may use. */
const machineShare = 0.08
/** The share of time in which one node may scan, however many cores it has. */
const nodeShareMax = 0.5
/** The first scans of a run are not throttled for this long, in ms, so that a small database takes only moments. */
const burstMs = 2_000
/** A snapshot holds back VACUUM. Once it is this old, in ms, its scan uses the highest share. */
const snapshotAgeMsMax = 10 * 60_000
/** The longest sleep, in ms. A chunk can seem slow because it waited for DDL or its process was suspended. */
const sleepMsMax = 10_000

/** Returns how long to sleep after some work, in ms. */
export type Throttle = (pace: Pace, workedMs: number, snapshotAgeMs: number) => number

/** Creates the throttle for one run. */
export const createThrottle = (nodesHere: number, cores = availableParallelism()): Throttle => {
  const usualShare = Math.min(nodeShareMax, (machineShare * cores) / nodesHere)
  let creditMs = burstMs
  return (pace, workedMs, snapshotAgeMs) => {
    if (pace === 'fast') return 0
    const chargedMs = Math.max(0, workedMs - creditMs)
    creditMs = Math.max(0, creditMs - workedMs)
    const share = pace === 'urgent' || snapshotAgeMs > snapshotAgeMsMax ? nodeShareMax : usualShare
    return Math.min(sleepMsMax, chargedMs * (1 / share - 1))
  }
}
