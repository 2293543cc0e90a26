/**
 * The parts of the supervisor that the cluster-wide configuration uses.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { locateBinaries, parseSettings, validateSettings } from '../../postgres/index.ts'
import type { UpOptions } from '../config/options.ts'
import type { ClusterDir } from '../data-dir/cluster-dir.ts'
import type { Machines } from '../machines/machines.ts'
import type { Child } from '../processes/child.ts'
import { wouldServe } from '../model/node-report.ts'
import { readLastPgBin, type NodeSlot } from '../processes/node-slot.ts'
import type { Operations } from '../operations/operations.ts'
import type { StoredSettings } from '../model/settings.ts'

export interface SettingsHost {
  readonly cluster: ClusterDir
  readonly options: Pick<UpOptions, 'pgBin'>
  readonly slots: ReadonlyMap<number, NodeSlot>
  readonly machines: Pick<Machines, 'registry' | 'others' | 'nodes' | 'ownerOf' | 'version'>
  readonly operations: Pick<Operations, 'isBusy' | 'canRestart' | 'restart' | 'start'>
  readonly proxy: Pick<Child, 'pid'>
  readonly isUp: () => boolean
  /** Makes the console use the current pg_hba.conf. */
  readonly reloadRules: () => Promise<void>
  readonly log: (text: string) => void
}

export const storedOf = ({ machines }: SettingsHost): StoredSettings => machines.registry.now().settings ?? {}

/** Returns true if the node's agent has finished its start, and so has read the configuration files. */
export const isRunning = ({ agentStatus }: NodeSlot): boolean =>
  agentStatus !== undefined && wouldServe(agentStatus.state)

/**
 * Has the binaries of this machine's nodes validate postgresql.conf. A witness checks only the syntax.
 * @throws AllwriteError configuration
 */
export async function validateHere({ cluster, options, slots }: SettingsHost, text: string): Promise<void> {
  const settings = parseSettings(text, 'postgresql.conf')
  for (const pgBin of new Set([...slots.keys()].map((node) => readLastPgBin(cluster.dir, node) ?? options.pgBin)))
    await validateSettings(settings, 'postgresql.conf', await locateBinaries(pgBin))
}

/** Returns an error's message and detail as one line. */
export function describeError(thrown: unknown): string {
  const { message, detail } = AllwriteError.from(thrown)
  return detail === undefined ? message : `${message}: ${detail.replaceAll(/\s*\n\s*/g, '; ')}`
}
