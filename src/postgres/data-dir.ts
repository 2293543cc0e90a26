/**
 * Creates data directories. initdb runs once to create a template, which is then copied for each node. All nodes
 * therefore start from identical bytes (system identifier, catalogs and locale). Both steps finish with a single
 * rename, so a directory with its final name is complete.
 *
 * @module
 */
import { execFile } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { chmodSync, chownSync, constants, copyFileSync, lstatSync, mkdirSync } from 'node:fs'
import { readFileSync, readdirSync, renameSync, rmSync } from 'node:fs'
import { open, readdir, writeFile } from 'node:fs/promises'
import { basename, dirname, join } from 'node:path'
import { promisify } from 'node:util'
import { AllwriteError } from '../core/errors.ts'
import { fsyncDirectory } from '../wire/durable-file.ts'
import type { PostgresBinaries } from './binaries.ts'
import { assertReachable, ensureOwned, serverIdentity, type Identity } from './identity.ts'
import { errorTextOf } from './system-error.ts'
import { provideUserName } from './user-name.ts'

/** The superuser that initdb creates, which is the agent's own role. */
export const superuser = 'allwrite'

export interface InitOptions {
  readonly binaries: PostgresBinaries
  /** The directory to create. It must be absent or empty, and its parent must exist. */
  readonly dataDir: string
  /** Password of {@link superuser}. */
  readonly password: string
  /** If false, the files need not survive a power failure (for nodes that are declared disposable). */
  readonly fsync: boolean
}

/**
 * Runs initdb with UTF-8, the builtin C.UTF-8 locale, data checksums and SCRAM. That locale has the same sort order on
 * every machine, regardless of its libc. Takes 0.6–1.7 s.
 * @throws AllwriteError configuration if the directory is not empty or is unreachable; postgres if initdb failed, with
 * its output in DETAIL
 */
export async function initDatabase(options: InitOptions): Promise<void> {
  const { binaries, dataDir } = options
  const identity = serverIdentity()
  if (checkDataDir(dataDir, binaries.major) === 'ours') {
    throw new AllwriteError('configuration', `"${dataDir}" already contains a database`)
  }
  assertReachable(dataDir, identity)
  assertReachable(binaries.initdb, identity)
  const unfinished = unfinishedName(dataDir)
  mkdirSync(unfinished, { mode: 0o700 })
  ensureOwned(unfinished, identity)
  const passwordFile = `${unfinished}.password`
  try {
    await writeFile(passwordFile, `${options.password}\n`, { mode: 0o600, flag: 'wx' })
    ensureOwned(passwordFile, identity)
    await runInitdb(options, unfinished, passwordFile, identity)
    rmSync(dataDir, { recursive: true, force: true })
    renameSync(unfinished, dataDir)
    if (options.fsync) await fsyncDirectory(dirname(dataDir))
  } finally {
    rmSync(passwordFile, { force: true })
    rmSync(unfinished, { recursive: true, force: true })
  }
}

async function runInitdb(
  options: InitOptions,
  directory: string,
  passwordFile: string,
  identity: Identity | undefined,
): Promise<void> {
  const common = `-U ${superuser} --encoding=UTF8 --data-checksums --auth=scram-sha-256 --no-instructions
    --locale-provider=builtin --builtin-locale=C.UTF-8 ${options.fsync ? '' : '--no-sync'}`
    .trim()
    .split(/\s+/)
  using user = provideUserName(options.binaries.initdb, `${directory}.user`)
  const env = {
    PATH: process.env['PATH'] ?? '/usr/bin:/bin',
    LC_ALL: 'C',
    ...timeZone(),
    ...options.binaries.env,
    ...user.env,
  }
  const run = (locale: string) =>
    promisify(execFile)(
      options.binaries.initdb,
      [...common, `--locale=${locale}`, `--pwfile=${passwordFile}`, '-D', directory],
      {
        env,
        // initdb must be able to enter its working directory.
        cwd: '/',
        ...(identity ? { uid: identity.uid, gid: identity.gid } : {}),
      },
    )
  try {
    await run('C.UTF-8').catch(async (thrown: unknown) => {
      // The libc has no C.UTF-8 (added in glibc 2.35). Use C for messages and LC_CTYPE. The sort order is the same.
      if (!errorTextOf(thrown).includes('invalid locale name')) throw thrown
      for (const name of await readdir(directory)) rmSync(join(directory, name), { recursive: true, force: true })
      await run('C')
    })
  } catch (thrown) {
    throw new AllwriteError('postgres', 'initdb failed', { detail: errorTextOf(thrown).slice(-1000), cause: thrown })
  }
}

/** Passes TZ on, because initdb writes its time zone into postgresql.conf. */
function timeZone(): Record<string, string> {
  const zone = process.env['TZ']
  return zone === undefined ? {} : { TZ: zone }
}

/**
 * Copies a stopped server's data directory (the template) to a new directory with the same owner.
 * @throws AllwriteError configuration if `target` is neither absent nor empty, or if `template` is in use or is not a
 * data directory
 */
export async function copyDataDir(template: string, target: string, options: { fsync: boolean }): Promise<void> {
  const identity = serverIdentity()
  const major = readMajor(template)
  if (major === undefined) throw new AllwriteError('configuration', `"${template}" is not a data directory`)
  if (lstatSync(join(template, 'postmaster.pid'), { throwIfNoEntry: false })) {
    throw new AllwriteError('configuration', `the server of "${template}" is running or was not shut down cleanly`, {
      hint: 'Only the data directory of a stopped server can be copied.',
    })
  }
  if (checkDataDir(target, major) === 'ours') {
    throw new AllwriteError('configuration', `"${target}" already contains a database`)
  }
  assertReachable(target, identity)
  const unfinished = unfinishedName(target)
  try {
    copyTree(template, unfinished, identity)
    if (options.fsync) await syncTree(unfinished)
    chmodSync(unfinished, 0o700)
    rmSync(target, { recursive: true, force: true })
    renameSync(unfinished, target)
    if (options.fsync) await fsyncDirectory(dirname(target))
  } finally {
    rmSync(unfinished, { recursive: true, force: true })
  }
}

/**
 * Checks whether a server of version `major` could use `dataDir`.
 * @returns `absent` if the directory is missing or empty, and `ours` if it is usable
 * @throws AllwriteError configuration if it is not a directory, is unreadable, has unrelated contents, or has a
 * different major version or owner
 */
export function checkDataDir(dataDir: string, major: number): 'absent' | 'ours' {
  const stat = lstatSync(dataDir, { throwIfNoEntry: false })
  if (!stat) return 'absent'
  if (!stat.isDirectory()) throw new AllwriteError('configuration', `"${dataDir}" is not a directory`)
  let names: string[]
  try {
    names = readdirSync(dataDir)
  } catch (thrown) {
    throw new AllwriteError('configuration', `could not read "${dataDir}"`, {
      detail: errorTextOf(thrown),
      hint: 'Run allwrite as the user who created the cluster.',
      cause: thrown,
    })
  }
  if (names.length === 0) return 'absent'
  const found = readMajor(dataDir)
  if (found === undefined) {
    throw new AllwriteError('configuration', `"${dataDir}" is not empty and is not a PostgreSQL data directory`, {
      hint: 'Choose another directory, or empty this one.',
    })
  }
  if (found !== major) {
    throw new AllwriteError(
      'configuration',
      `"${dataDir}" was created by PostgreSQL ${found}, but the server is version ${major}`,
      {
        hint: `Use PostgreSQL ${found} with --pg-bin, or start a new cluster and load a dump.`,
      },
    )
  }
  const wanted = serverIdentity()?.uid ?? process.getuid?.()
  if (wanted !== undefined && stat.uid !== wanted) {
    throw new AllwriteError(
      'configuration',
      `"${dataDir}" belongs to user ${stat.uid}, but the server runs as ${wanted}`,
      {
        hint: 'Run allwrite as the user who created the cluster, or change the owner of the directory with "chown -R".',
      },
    )
  }
  return 'ours'
}

function readMajor(dataDir: string): number | undefined {
  try {
    const major = Number(readFileSync(join(dataDir, 'PG_VERSION'), 'latin1').trim())
    return Number.isInteger(major) && major > 0 ? major : undefined
  } catch {
    return undefined
  }
}

/**
 * Returns a temporary name next to `target`. Deletes the remains of a killed earlier attempt, including its password
 * file.
 */
function unfinishedName(target: string): string {
  const prefix = `${basename(target)}.new-`
  for (const name of readdirSync(dirname(target)).filter((found) => found.startsWith(prefix))) {
    // The initdb of that attempt may still be writing, until it misses its files.
    rmSync(join(dirname(target), name), { recursive: true, force: true, maxRetries: 10 })
  }
  return `${target}.new-${randomBytes(4).toString('hex')}`
}

/** Copies directories and files with their modes. For a thousand small files, asynchronous calls take several times the CPU time. */
function copyTree(from: string, to: string, owner: Identity | undefined): void {
  const stat = lstatSync(from)
  if (stat.isDirectory()) {
    mkdirSync(to)
    chmodSync(to, stat.mode)
    for (const name of readdirSync(from)) copyTree(join(from, name), join(to, name), owner)
  } else copyFileSync(from, to, constants.COPYFILE_FICLONE)
  if (owner) chownSync(to, owner.uid, owner.gid)
}

/** The number of files that are synced at the same time, so that they share the disk's flushes. */
const syncsMax = 16

/** Makes a directory and everything below it durable. */
export async function syncTree(directory: string): Promise<void> {
  const items = await readdir(directory, { withFileTypes: true })
  const files = items.filter((item) => item.isFile()).map(({ name }) => join(directory, name))
  while (files.length > 0) await Promise.all(files.splice(0, syncsMax).map(syncFile))
  for (const item of items) if (item.isDirectory()) await syncTree(join(directory, item.name))
  await fsyncDirectory(directory)
}

/** Makes a file's contents durable. */
export async function syncFile(path: string): Promise<void> {
  await using handle = await open(path, 'r+')
  await handle.sync()
}
