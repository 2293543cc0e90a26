/**
 * The PostgreSQL that Allwrite provides. It is conda-forge's build if the user has an installer for it, and otherwise
 * the npm package (npm-package.ts).
 *
 * @module
 */
import { execFile } from 'node:child_process'
import { existsSync, readdirSync } from 'node:fs'
import { basename, join } from 'node:path'
import { promisify } from 'node:util'
import { AllwriteError } from '../core/errors.ts'
import {
  findInstaller,
  installPackage,
  installedReleases,
  installFailureReason,
  msSinceAttempt,
} from './conda-forge.ts'
import type { CondaForgePackage, InstalledRelease } from './conda-forge.ts'
import { serverIdentity } from './identity.ts'
import { describeOutdated, secureRelease } from './releases.ts'

const postgresql: CondaForgePackage = {
  name: 'postgresql',
  title: 'PostgreSQL',
  version: '18',
  program: 'postgres',
  async verify(programs) {
    const identity = serverIdentity()
    const { stdout } = await promisify(execFile)(join(programs, 'initdb'), ['--version'], {
      cwd: '/',
      ...(identity ? { uid: identity.uid, gid: identity.gid } : {}),
    })
    const version = /\(PostgreSQL\) (18\.\d+)/.exec(stdout)?.[1]
    if (version === undefined) throw new Error(`unexpected output of --version: ${stdout}`)
    return version
  },
}

/**
 * Returns the package that replaces an outdated release. It keeps the major version of ICU, because another one can
 * change the sort order of existing data.
 */
function updateOf({ binDir }: InstalledRelease): CondaForgePackage {
  const records = join(binDir, '../conda-meta')
  const icu = (existsSync(records) ? readdirSync(records) : []).flatMap((name) => /^icu-(\d+)\./.exec(name)?.[1] ?? [])
  const specs = [`postgresql>=${secureRelease},<19.0a0`, ...icu.map((major) => `icu=${major}`)]
  return { ...postgresql, specs, withinMs: updateMsMax }
}

/** The cluster can start without an update, so an unresponsive network may delay it only briefly. */
const updateMsMax = 90_000
const updateEveryMs = 24 * 3_600_000

/** Returns conda-forge's installed releases, newest first. */
export const condaForgeReleases = (caches?: readonly string[]): InstalledRelease[] =>
  installedReleases(postgresql, caches)

/** Returns the directory of conda-forge's newest binaries, or undefined if none are installed. */
export const condaForgeBinDir = (caches?: readonly string[]): string | undefined =>
  condaForgeReleases(caches)[0]?.binDir

/**
 * Installs conda-forge's newest PostgreSQL if there is an installer, and no release or only an outdated one is installed.
 * An update is attempted at most once a day. A failure is only reported.
 * @throws AllwriteError cancelled
 */
export async function installPostgres(
  onProgress: (text: string) => void,
  signal?: AbortSignal,
  caches?: readonly string[],
): Promise<void> {
  const [installed] = condaForgeReleases(caches)
  if (installed && (!describeOutdated(installed.version) || msSinceAttempt(postgresql, caches) < updateEveryMs)) return
  const installer = findInstaller()
  if (installer === undefined) return
  try {
    await installPackage(installed ? updateOf(installed) : postgresql, installer, onProgress, signal, caches)
  } catch (thrown) {
    if (signal?.aborted) throw new AllwriteError('cancelled', 'the installation of PostgreSQL was cancelled')
    const what = installed ? `PostgreSQL ${secureRelease} or later` : 'PostgreSQL'
    onProgress(
      `${basename(installer)} could not install conda-forge's build of ${what}. ${installFailureReason(thrown)}`,
    )
  }
}
