/**
 * The PostgreSQL that Allwrite provides. It is conda-forge's build if the user has an installer for it, and otherwise
 * the npm package (npm-package.ts).
 *
 * @module
 */
import { execFile } from 'node:child_process'
import { basename, join } from 'node:path'
import { promisify } from 'node:util'
import { AllwriteError } from '../core/errors.ts'
import { findInstaller, installPackage, installedBinDir, installFailureReason } from './conda-forge.ts'
import type { CondaForgePackage } from './conda-forge.ts'
import { serverIdentity } from './identity.ts'

const postgresql: CondaForgePackage = {
  name: 'postgresql',
  title: 'PostgreSQL',
  version: '18.6',
  program: 'postgres',
  async verify(programs) {
    const identity = serverIdentity()
    await promisify(execFile)(join(programs, 'initdb'), ['--version'], {
      cwd: '/',
      ...(identity ? { uid: identity.uid, gid: identity.gid } : {}),
    })
  },
}

/** Returns the directory of conda-forge's binaries, or undefined if they are not installed. */
export const condaForgeBinDir = (caches?: readonly string[]): string | undefined => installedBinDir(postgresql, caches)

/**
 * Installs conda-forge's PostgreSQL unless it is present or there is no installer. A failure is only reported.
 * @throws AllwriteError cancelled
 */
export async function installPostgres(
  onProgress: (text: string) => void,
  signal?: AbortSignal,
  caches?: readonly string[],
): Promise<void> {
  if (condaForgeBinDir(caches) !== undefined) return
  const installer = findInstaller()
  if (installer === undefined) return
  try {
    await installPackage(postgresql, installer, onProgress, signal, caches)
  } catch (thrown) {
    if (signal?.aborted) throw new AllwriteError('cancelled', 'the installation of PostgreSQL was cancelled')
    onProgress(
      `${basename(installer)} could not install conda-forge's build of PostgreSQL. ${installFailureReason(thrown)}`,
    )
  }
}
