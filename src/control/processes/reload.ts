/**
 * Reloads pg_hba.conf, postgresql.conf and aws.json on this machine, for `allwrite reload` and SIGHUP. It needs no supervisor.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { requiresRestart, signalProcess } from '../../postgres/index.ts'
import { requestSupervisor } from '../control-socket/client.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import { readLastPgBin } from './node-slot.ts'
import { findRunningProcesses } from './unattended.ts'
import { checkSettings, checkUserConfigFiles } from '../data-dir/user-config-files.ts'

/**
 * Validates the files, then signals the agents, the proxy and the console. If a file is invalid, nothing is signalled.
 * @param dir without symbolic links
 * @returns false if the cluster is not running
 * @throws AllwriteError configuration
 */
export async function reloadConfiguration(dir: string, onProgress: ProgressCallback): Promise<boolean> {
  const { rules, settings, hasAwsConfig } = await checkUserConfigFiles(dir)
  const running = findRunningProcesses(dir)
  if (running === undefined) return false
  const { agents, helpers } = running
  const binaries = new Set([...agents.keys()].map((node) => readLastPgBin(dir, node) ?? null))
  for (const pgBin of binaries) await checkSettings(dir, pgBin)
  for (const target of [...agents.values(), helpers.get('proxy')]) if (target) signalProcess(target, 'SIGHUP')
  await requestSupervisor(dir, 'reload').catch((thrown: unknown) =>
    onProgress(`the console did not reload pg_hba.conf: ${AllwriteError.from(thrown).message}`),
  )
  onProgress(`reloading pg_hba.conf (rules: ${rules}) and postgresql.conf (settings: ${settings.length})`)
  if (hasAwsConfig) onProgress('reloading aws.json')
  const deferred = new Set(settings.map(({ name }) => name).filter(requiresRestart))
  if (deferred.size > 0) onProgress(`changes to ${[...deferred].join(', ')} take effect after "allwrite restart --all"`)
  return true
}
