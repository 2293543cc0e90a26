/**
 * Adds to the status of a supervisor of release 0.4.0 what the checks of machines/copies.ts need.
 *
 * @module
 */
import { readClusterFile } from '../data-dir/cluster-dir.ts'
import { completeCopies, dataFromStates } from '../machines/copies.ts'
import type { ClusterStatus } from '../status.ts'

export function withCopies(status: ClusterStatus): ClusterStatus {
  if (status.machines === undefined || status.machine !== undefined) return status
  const machines = status.machines.map((one) => {
    const data = dataFromStates(status.nodes.filter(({ machine }) => machine === one.id))
    return one.state === 'up' || data === 'none' ? { ...one, data } : one
  })
  return {
    ...status,
    machines,
    machine: `m${readClusterFile(status.dir)?.machine}`,
    completeCopies: completeCopies(machines).length,
  }
}
