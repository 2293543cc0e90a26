/**
 * Ensures that a cluster directory has only one supervisor. Two supervisors would start two sets of agents on the same
 * data.
 *
 * @module
 */
import { existsSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { AllwriteError } from '../../core/errors.ts'
import { tryLockDirectory } from '../../journal/file/lock.ts'
import { pathsOf } from './cluster-dir.ts'
import { readJson, writeJson } from '../json.ts'

/** The file that records the lock holder's PID. */
const holderFile = (dir: string): string => join(pathsOf(dir).run, 'supervisor.pid')

/**
 * Acquires the directory's lock and holds it until disposed.
 * @throws AllwriteError configuration if another supervisor is running
 */
export async function lockCluster(dir: string): Promise<AsyncDisposable> {
  const lock = await tryLockDirectory(dir, 'cluster')
  if (lock === undefined) throw taken(dir)
  // A cluster that is still being created has no `run` directory yet.
  if (existsSync(pathsOf(dir).run)) writeJson(holderFile(dir), { pid: process.pid })
  return {
    [Symbol.asyncDispose]() {
      rmSync(holderFile(dir), { force: true })
      return lock[Symbol.asyncDispose]()
    },
  }
}

/** Returns the PID of the process that last acquired the lock, unless it has released it. That process may have been killed. */
export function readLockHolder(dir: string): number | undefined {
  const { pid } = readJson(holderFile(dir)) ?? {}
  return typeof pid === 'number' ? pid : undefined
}

function taken(dir: string): AllwriteError {
  const pid = readLockHolder(dir)
  return new AllwriteError('configuration', `the cluster in "${dir}" is already running`, {
    ...(pid === undefined ? {} : { detail: `Its supervisor is process ${pid}.` }),
    hint: 'Check it with "allwrite status", stop it with "allwrite stop", or choose another directory with --data.',
  })
}
