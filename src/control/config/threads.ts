/**
 * The default of `--threads` on this machine. It is computed again whenever a process starts.
 *
 * @module
 */
import { machineMemoryBytes } from '../../postgres/index.ts'
import { availableCores, defaultThreads } from '../../threads/count.ts'

/** @param nodes the number of nodes on this machine */
export const threadsFor = (nodes: number): number =>
  defaultThreads({ cores: availableCores(), memoryBytes: machineMemoryBytes(), nodes })
