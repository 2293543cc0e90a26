/**
 * Cluster-wide process IDs (ADR 69). The nodes of one machine share the operating system's process IDs, so only machines need distinct ranges. On the
 * first machine, and so in every single-machine cluster, the two kinds of ID are equal.
 *
 * @module
 */

/** Linux's PID_MAX_LIMIT. */
export const pidsPerMachine = 2 ** 22
/** A process ID is a positive int32. Machines whose numbers are this far apart would share a range. */
const ranges = 2 ** 31 / pidsPerMachine

/** Returns the number to add to a machine's own process IDs. Machines are numbered from 1. */
export const pidOffsetOf = (machine: number): number => ((machine - 1) % ranges) * pidsPerMachine
