/**
 * Copies a running server's data directory with reflinks, on file systems that support them (Btrfs, XFS). The copy
 * shares its blocks with the original, and takes about a second regardless of size.
 *
 * Files are copied one by one while the server writes, and replaying the WAL of that period makes them consistent
 * (PostgreSQL manual, "Making a Base Backup Using the Low Level API"). It excludes the same files as BASE_BACKUP
 * (basebackup.c).
 *
 * @module
 */
import { constants } from 'node:fs'
import { chown, copyFile, mkdir, open, readdir, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { AllwriteError } from '../core/errors.ts'
import type { Query } from '../node/util/query.ts'
import { serverIdentity, systemCode } from '../postgres/index.ts'
import { fsyncDirectory, replaceFile } from '../wire/durable-file.ts'

/**
 * Directories that are copied empty, because the server recreates their contents. `pg_wal` is filled in a separate
 * step.
 */
const emptyFolders = new Set(
  'pg_wal pg_stat_tmp pg_replslot pg_dynshmem pg_notify pg_serial pg_snapshots pg_subtrans'.split(' '),
)
const leftOut =
  /^(postmaster\.(pid|opts)|backup_label|tablespace_map|backup_manifest|pg_internal\.init.*|pgsql_tmp.*|.*\.tmp)$/

/** Returns true if a file in `source` can be reflinked into `target`. */
export const canReflink = async (source: string, target: string): Promise<boolean> => {
  const trial = join(target, 'shared')
  try {
    await copyFile(join(source, 'PG_VERSION'), trial, constants.COPYFILE_FICLONE_FORCE)
    return true
  } catch {
    return false
  } finally {
    await rm(trial, { force: true })
  }
}

export interface ReflinkOptions {
  readonly source: string
  /** The directory to create. */
  readonly target: string
  readonly fsync: boolean
  /** A dedicated session on the source server, which must not be used for anything else meanwhile. */
  readonly query: Query
  readonly signal: AbortSignal
}

/** @throws AllwriteError postgres | cancelled, and any file system error */
export const reflinkDataDirectory = async (options: ReflinkOptions): Promise<void> => {
  const { source, target, query } = options
  // Until this session ends, the temporary slot keeps checkpoints from removing WAL that the copy needs.
  await query(`SELECT pg_create_physical_replication_slot('allwrite_clone_' || pg_backend_pid(), true, true)`)
  const [start] = await query(`SELECT pg_walfile_name(pg_backup_start('allwrite clone', true)) AS segment`)
  await copyFolder(options, '')
  // Copy pg_control last, so that any checkpoint that it refers to is contained in the files copied before it.
  await copyOne(options, 'global/pg_control')
  const [stop] = await query(`SELECT labelfile AS label, pg_walfile_name(lsn) AS segment FROM pg_backup_stop(false)`)
  const segments = (await readdir(join(source, 'pg_wal'))).filter(
    (name) => /^[\dA-F]{24}$/.test(name) && name >= (start?.['segment'] ?? '') && name <= (stop?.['segment'] ?? ''),
  )
  for (const name of segments) await copyOne(options, join('pg_wal', name))
  const label = join(target, 'backup_label')
  await replaceFile(label, stop?.['label'] ?? '', { durable: options.fsync })
  await own(label)
  if (options.fsync) for (const directory of ['pg_wal', 'global', '']) await fsyncDirectory(join(target, directory))
}

const own = async (path: string): Promise<void> => {
  const identity = serverIdentity()
  if (identity !== undefined) await chown(path, identity.uid, identity.gid)
}

const copyFolder = async (options: ReflinkOptions, directory: string): Promise<void> => {
  const { source, target, fsync, signal } = options
  await mkdir(join(target, directory), { mode: 0o700 })
  await own(join(target, directory))
  if (emptyFolders.has(directory)) return
  for (const entry of await readdir(join(source, directory), { withFileTypes: true })) {
    if (signal.aborted) throw new AllwriteError('cancelled', 'cancelled')
    const path = join(directory, entry.name)
    if (entry.isDirectory()) await copyFolder(options, path)
    else if (entry.isSymbolicLink()) throw new AllwriteError('unsupported', 'cannot copy a server that has tablespaces')
    else if (!leftOut.test(entry.name) && path !== 'global/pg_control') await copyOne(options, path)
  }
  if (fsync) await fsyncDirectory(join(target, directory))
}

const copyOne = async ({ source, target, fsync }: ReflinkOptions, name: string): Promise<void> => {
  const path = join(target, name)
  try {
    await copyFile(join(source, name), path, constants.COPYFILE_FICLONE)
  } catch (thrown) {
    // The file was dropped meanwhile, which the WAL records.
    if (systemCode(thrown) === 'ENOENT') return
    throw thrown
  }
  await own(path)
  if (!fsync) return
  const file = await open(path, 'r')
  try {
    await file.sync()
  } finally {
    await file.close()
  }
}
