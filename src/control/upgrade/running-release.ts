/**
 * Recognizes running processes of a release before 0.3.0 by their configuration files, because they do not state their
 * release. They cannot run beside this release's processes, not even while those are replaced one at a time.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { readJson } from '../json.ts'
import { configPathOf } from '../supervisor/helper-process.ts'
import { agentConfigPath } from '../supervisor/node-slot.ts'
import type { RunningProcesses } from '../supervisor/unattended.ts'

const lacks = (path: string, field: string): boolean => {
  const config = readJson(path)
  return config !== undefined && !(field in config)
}

/** @throws AllwriteError configuration if a process belongs to a release before 0.3.0 */
export function requireCompatibleProcesses(dir: string, running: RunningProcesses | undefined): void {
  if (running === undefined) return
  const hasOldAgent = [...running.agents.keys()].some((node) => lacks(agentConfigPath(dir, node), 'region'))
  // A witness has no agent. The link of a removed machine has an empty configuration.
  const link = configPathOf(dir, 'link')
  const hasOldLink = running.helpers.has('link') && lacks(link, 'revoked') && !lacks(link, 'port')
  if (!hasOldAgent && !hasOldLink) return
  throw new AllwriteError('configuration', 'cannot replace the processes of a release before 0.3.0 while they run', {
    hint: 'Run "allwrite stop" on all machines, install the new release on each, and then start them.',
  })
}
