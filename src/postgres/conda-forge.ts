/**
 * Installs conda-forge builds with the user's own micromamba, once for all clusters.
 *
 * Each package is in a cache directory, `allwrite/NAME-VERSION`. That name is a symbolic link, created only when the
 * installation is complete. An interrupted installation is therefore never used, and one of several concurrent ones
 * wins, without any waiting or locking. Renaming the directory instead would not work, because the binaries embed their
 * installation path.
 *
 * @module
 */
import { execFile } from 'node:child_process'
import {
  accessSync,
  chmodSync,
  constants,
  existsSync,
  lstatSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  realpathSync,
  rmSync,
  statSync,
  symlinkSync,
} from 'node:fs'
import { basename, dirname, join } from 'node:path'
import { promisify } from 'node:util'
import { packageRoot } from '../installation/paths.ts'
import { findInaccessibleDirectory, serverIdentity } from './identity.ts'
import { findInPath, isAccessible } from './path.ts'
import { privateDir } from './runtime-dir.ts'
import { systemCode, errorTextOf } from './system-error.ts'

export interface CondaForgePackage {
  /** The package's name on conda-forge. */
  readonly name: string
  /** The display name. */
  readonly title: string
  /** Each version has its own directory, so running clusters keep theirs. */
  readonly version: string
  /** A binary that the installed package must contain. */
  readonly program: string
  /**
   * Runs a binary as a test. It fails if a library is missing, or if the user that will run it cannot access the
   * directory.
   */
  readonly verify: (programs: string) => Promise<void>
}

/** The supported installers, which all take the same arguments. */
const installers = ['micromamba', 'mamba', 'conda']

/** The download is about 40 MB. An unresponsive network must not block the start indefinitely. */
const installMsMax = 10 * 60_000
/** The remains of an interrupted installation are deleted once they are this old. */
const unfinishedMsMax = 60 * 60_000

/** Returns the directory of the installed binaries, or undefined if the package is not installed. */
export function installedBinDir(wanted: CondaForgePackage, caches = cacheFolders()): string | undefined {
  for (const cache of caches) {
    const programs = join(cache, folderOf(wanted), 'bin')
    if (isTrusted(cache) && isAccessible(join(programs, wanted.program), constants.X_OK)) return realpathSync(programs)
  }
  return undefined
}

/** Returns the path of the user's package installer, or undefined if there is none. */
export const findInstaller = (): string | undefined => installers.map(findInPath).find((path) => path !== undefined)

/** @throws the installer's Error. Use {@link installFailureReason} to get text that is safe to show. */
export async function installPackage(
  wanted: CondaForgePackage,
  installer: string,
  onProgress: (text: string) => void,
  signal?: AbortSignal,
  caches = cacheFolders(),
): Promise<void> {
  const cache = writableCache(caches)
  const { title, version } = wanted
  onProgress(
    `installing ${title} ${version} from conda-forge, once for all clusters, in "${join(cache, folderOf(wanted))}"`,
  )
  await install(wanted, installer, cache, signal)
}

const folderOf = ({ name, version }: CondaForgePackage): string => `${name}-${version}`

async function install(
  wanted: CondaForgePackage,
  installer: string,
  cache: string,
  signal: AbortSignal | undefined,
): Promise<void> {
  const folderName = folderOf(wanted)
  removeUnfinished(cache, folderName)
  const prefix = mkdtempSync(join(cache, `${folderName}-`))
  try {
    chmodSync(prefix, 0o755) // if Allwrite runs as root, the server runs as another user
    const wantedVersion = `${wanted.name}=${wanted.version}`
    const words = ['create', '-y', '-p', prefix, '--override-channels', '-c', 'conda-forge', wantedVersion]
    // A stricter umask could deny access to the server's user.
    await promisify(execFile)('/bin/sh', ['-c', 'umask 022; exec "$0" "$@"', installer, ...words], {
      cwd: '/',
      env: { ...process.env, HOME: homeFor(cache) },
      timeout: installMsMax,
      maxBuffer: Infinity,
      ...(signal ? { signal } : {}),
    })
    await wanted.verify(join(prefix, 'bin'))
    // A power failure must not leave the link without the files.
    await promisify(execFile)('sync', ['-f', prefix]).catch(() => undefined)
    publish(prefix, join(cache, folderName))
  } catch (thrown) {
    // An installer that was sent a signal may still be writing.
    rmSync(prefix, { recursive: true, force: true, maxRetries: 5 })
    throw thrown
  }
}

/** Creates the link. If another installation finished first, keeps that one and deletes this one. */
function publish(prefix: string, link: string): void {
  try {
    symlinkSync(basename(prefix), link)
  } catch (thrown) {
    if (systemCode(thrown) !== 'EEXIST') throw thrown
    rmSync(prefix, { recursive: true })
  }
}

/** Deletes the remains of killed installations, and a dangling link. */
function removeUnfinished(cache: string, folderName: string): void {
  for (const name of readdirSync(cache).filter((found) => found.startsWith(`${folderName}-`))) {
    const path = join(cache, name)
    if (Date.now() - statSync(path).mtimeMs > unfinishedMsMax) rmSync(path, { recursive: true, force: true })
  }
  if (!existsSync(join(cache, folderName))) rmSync(join(cache, folderName), { force: true })
}

/**
 * Returns the cache directories in order of preference. Root does not use its home directory, which the server's user
 * cannot enter. A user without a home directory falls back to Allwrite's own directory. The temporary directory is
 * never used, because some systems delete old files from it individually.
 */
function cacheFolders(): readonly string[] {
  const isRoot = process.getuid?.() === 0
  const home = process.env['HOME']
  const identity = serverIdentity()
  return [
    process.env['XDG_CACHE_HOME'],
    isRoot || home === undefined ? undefined : join(home, '.cache'),
    '/var/cache',
    join(packageRoot, 'node_modules/.cache'),
  ]
    .flatMap((directory) => (directory?.startsWith('/') === true ? [join(directory, 'allwrite')] : []))
    .filter(
      (directory) =>
        identity === undefined || findInaccessibleDirectory(join(directory, 'programs'), identity) === undefined,
    )
}

function writableCache(caches: readonly string[]): string {
  for (const cache of caches) {
    try {
      mkdirSync(dirname(cache), { recursive: true })
      privateDir(cache, 0o755)
      accessSync(cache, constants.W_OK)
      return cache
    } catch {
      continue
    }
  }
  throw new Error('No cache directory is available. Set XDG_CACHE_HOME.')
}

/** Returns false if another user could have put binaries in the cache. Such binaries are never run. */
function isTrusted(cache: string): boolean {
  const stat = lstatSync(cache, { throwIfNoEntry: false })
  return stat?.isDirectory() === true && [0, process.getuid?.()].includes(stat.uid) && (stat.mode & 0o022) === 0
}

/** Returns a HOME for the installer, which stores its own files there and fails if it cannot write. */
function homeFor(cache: string): string {
  const home = process.env['HOME']
  return home !== undefined && isAccessible(home, constants.W_OK) ? home : cache
}

/** Returns the reason why an installation failed. URLs are removed, because they may contain passwords. */
export function installFailureReason(thrown: unknown): string {
  const lines = errorTextOf(thrown).split('\n')
  const words = lines.filter((line) => !line.startsWith('warning')).join(' ')
  return words
    .replaceAll(/\S+:\/\/\S+/g, '')
    .replaceAll(/\s+/g, ' ')
    .slice(0, 200)
}
