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
  readlinkSync,
  realpathSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { basename, dirname, join } from 'node:path'
import { promisify } from 'node:util'
import { packageRoot } from '../installation/paths.ts'
import { findInaccessibleDirectory, serverIdentity } from './identity.ts'
import { findInPath, isAccessible } from './path.ts'
import { compareReleases } from './releases.ts'
import { privateDir } from './runtime-dir.ts'
import { systemCode, errorTextOf } from './system-error.ts'

export interface CondaForgePackage {
  /** The package's name on conda-forge. */
  readonly name: string
  /** The display name. */
  readonly title: string
  /** A release, or a series such as `18` for its newest release. Each release has its own directory. */
  readonly version: string
  /** The conda match specifications to install. By default, the package in the version above. */
  readonly specs?: readonly string[]
  /** The time limit of the installation, in ms. */
  readonly withinMs?: number
  /** A binary that the installed package must contain. */
  readonly program: string
  /**
   * Runs a binary as a test. It fails if a library is missing, or if the user that will run it cannot access the
   * directory. If `version` is a series, it returns the installed release.
   */
  readonly verify: (programs: string) => Promise<string | void>
}

/** The supported installers, which all take the same arguments. */
const installers = ['micromamba', 'mamba', 'conda']

/** The download is about 40 MB. An unresponsive network must not block the start indefinitely. */
const installMsMax = 10 * 60_000
/** The remains of an interrupted installation are deleted once they are this old. */
const unfinishedMsMax = 60 * 60_000

export interface InstalledRelease {
  readonly version: string
  readonly binDir: string
}

/** Returns the installed releases of the package, newest first. */
export function installedReleases(wanted: CondaForgePackage, caches = cacheFolders()): InstalledRelease[] {
  const folder = folderOf(wanted)
  const releasesIn = (cache: string): InstalledRelease[] =>
    readdirSync(cache)
      .filter((name) => name.startsWith(folder) && /^(\.\d+)?$/.test(name.slice(folder.length)))
      .filter((name) => isAccessible(join(cache, name, 'bin', wanted.program), constants.X_OK))
      .map((name) => ({ version: name.slice(wanted.name.length + 1), binDir: realpathSync(join(cache, name, 'bin')) }))
  return caches
    .filter((cache) => isTrusted(cache) && isAccessible(cache, constants.R_OK))
    .flatMap(releasesIn)
    .toSorted((one, other) => compareReleases(other.version, one.version))
}

/** Returns the directory of the newest installed binaries, or undefined if the package is not installed. */
export const installedBinDir = (wanted: CondaForgePackage, caches?: readonly string[]): string | undefined =>
  installedReleases(wanted, caches)[0]?.binDir

/** Returns the time since an installation of the package was last attempted, in ms. */
export const msSinceAttempt = (wanted: CondaForgePackage, caches = cacheFolders()): number =>
  Date.now() -
  Math.max(0, ...caches.map((cache) => statSync(attemptFile(wanted, cache), { throwIfNoEntry: false })?.mtimeMs ?? 0))

const attemptFile = (wanted: CondaForgePackage, cache: string): string => join(cache, `.${folderOf(wanted)}.attempt`)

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
  writeFileSync(attemptFile(wanted, cache), `${new Date().toISOString()}\n`)
  onProgress(`installing ${title} ${version} from conda-forge, once for all clusters, in "${cache}"`)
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
    const { specs = [`${wanted.name}=${wanted.version}`] } = wanted
    const words = ['create', '-y', '-p', prefix, '--override-channels', '-c', 'conda-forge', ...specs]
    // A stricter umask could deny access to the server's user.
    await promisify(execFile)('/bin/sh', ['-c', 'umask 022; exec "$0" "$@"', installer, ...words], {
      cwd: '/',
      env: { ...process.env, HOME: homeFor(cache) },
      timeout: wanted.withinMs ?? installMsMax,
      maxBuffer: Infinity,
      ...(signal ? { signal } : {}),
    })
    const version = (await wanted.verify(join(prefix, 'bin'))) ?? wanted.version
    // A power failure must not leave the link without the files.
    await promisify(execFile)('sync', ['-f', prefix]).catch(() => undefined)
    publish(prefix, join(cache, folderOf({ ...wanted, version })))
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

/** Deletes the remains of killed installations, and dangling links. */
function removeUnfinished(cache: string, folderName: string): void {
  const entries = readdirSync(cache, { withFileTypes: true }).filter(({ name }) => name.startsWith(folderName))
  const links = entries.filter((entry) => entry.isSymbolicLink()).map(({ name }) => join(cache, name))
  const published = links.map((link) => basename(readlinkSync(link)))
  for (const { name } of entries.filter((entry) => entry.isDirectory() && /-[a-z\d]{6}$/i.test(entry.name))) {
    const path = join(cache, name)
    if (!published.includes(name) && Date.now() - statSync(path).mtimeMs > unfinishedMsMax)
      rmSync(path, { recursive: true, force: true })
  }
  for (const link of links) if (!existsSync(link)) rmSync(link, { force: true })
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
