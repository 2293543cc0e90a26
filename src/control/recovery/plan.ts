/**
 * Decides whether a machine may continue the cluster alone, and what it becomes (recovery.ts). Pure.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { supersededError } from '../data-dir/lineage-file.ts'
import { rejectsSecret, type ProbeResult } from '../members/probe.ts'
import { survey } from '../members/survey.ts'
import { generationOf, type Lineage } from '../model/lineage.ts'
import { withoutRegions, withRotation, type MachineEntry, type Registry } from '../model/registry.ts'

/**
 * A recovery supersedes all other machines, so it must not begin while they are serving.
 * @throws AllwriteError configuration
 */
export function requireLost(registry: Registry, lineage: Lineage, results: ReadonlyMap<string, ProbeResult>): void {
  const { later, serving } = survey({ lineage, registry, listed: [] }, results)
  if (later !== undefined) throw supersededError(later)
  // Such a machine may have rotated the keys since this one last ran.
  const running = [...serving, ...[...results].flatMap(([address, result]) => (rejectsSecret(result) ? address : []))]
  if (running.length === 0) return
  throw new AllwriteError('configuration', `the cluster is still running on ${running.join(', ')}`, {
    hint: 'Start this machine with "allwrite up". To abandon the commits that it lacks instead, stop the other machines first.',
  })
}

/** @param later the generation that has superseded the machine, if any */
export const nextGeneration = (lineage: Lineage, later: Lineage | undefined): number =>
  Math.max(generationOf(lineage), generationOf(later ?? lineage)) + 1

/** @param id a new one, because a machine without a stored lineage takes a cluster with a known ID for its own (survey.ts) */
export const recoveredRegistry = (
  registry: Registry,
  self: MachineEntry,
  id: string,
  nodes: readonly number[],
): Registry => ({
  ...withoutRegions(withRotation(registry, undefined)),
  machines: [{ ...self, id }],
  members: nodes.map((node) => ({ node, machine: self.machine })),
})
