/**
 * The layout of an archive, and the base backups ("copies") in it.
 *
 *     archive.json           identifies the cluster
 *     journal/               the journal's entries (journal-archive.ts)
 *     end.json               the last position that a follower archived (gaps.ts)
 *     copies/<time>.json     the manifest of a base backup; written last
 *     data/<id>/00001 …      the output of BASE_BACKUP, compressed and split into pieces
 *     data/<id>/verdicts     the node's certification results at the end of the backup
 *     data/<id>/secret …     files from the cluster's directory; they contain login credentials
 *
 * A base backup exists only if its `copies/<time>.json` exists, so the remains of a killed backup are never mistaken
 * for one. Each backup has its own id, so concurrent backups do not collide. After a regional failover, the destination
 * holds several histories (history/stored.ts).
 *
 * @module
 */
import { createHash } from 'node:crypto'
import { closeSync, openSync, readSync, readdirSync } from 'node:fs'
import { join } from 'node:path'
import { AllwriteError } from '../../core/errors.ts'
import type { Position } from '../../core/ids.ts'
import { decodeHeader, headerLength, headerStartBytes } from '../../journal/file/header.ts'
import type { Codec } from './compression.ts'
import { archiveFile, type Destination } from '../destination/destination.ts'

/** An object that belongs to a base backup. */
export interface BackupFile {
  readonly name: string
  readonly bytes: number
  readonly sha256: string
}

/** The manifest of a base backup, stored in `copies/<time>.json`. */
export interface BackupManifest {
  readonly version: 1
  /** The name of its directory in `data/`. */
  readonly id: string
  /** The node that was copied. */
  readonly node: number
  /** The first entry of the journal that a restore needs. */
  readonly from: Position
  /** The end of the journal when the backup completed. The backup can be restored to this position or any later one. */
  readonly position: Position
  /** The time of `position`, as Unix time in ms. */
  readonly ms: number
  /**
   * For each node that had ever appended by `position`: its number, its newest incarnation, and that incarnation's last
   * append number.
   */
  readonly nodes: readonly (readonly [number, number, number])[]
  readonly codec: Codec
  /** The size of the data directory. */
  readonly dataBytes: number
  /** The pieces of the compressed data, in order. */
  readonly pieces: readonly BackupFile[]
  readonly files: readonly BackupFile[]
  /** Set if the cluster's schedule took the backup. Only such a backup expires with the retention period. */
  readonly isScheduled?: true
}

export interface StoredBackup extends BackupManifest {
  readonly name: string
}

export const certificationResultsFile = 'verdicts'
export const manifestPrefix = 'copies/'
const namePattern = /^copies\/(\d{8}T\d{6}Z(?:-\d+)?)\.json$/

export const dataPrefix = 'data/'
export const dataPrefixOf = ({ id }: Pick<BackupManifest, 'id'>): string => `${dataPrefix}${id}/`

/**
 * Returns all complete base backups, oldest first.
 *
 * @throws AllwriteError configuration if the destination contains no archive
 */
export const listBackups = async (destination: Destination): Promise<readonly StoredBackup[]> => {
  if ((await readIdentity(destination)) === undefined) throw noBackupsError(destination)
  const objects = await destination.list(manifestPrefix)
  const copies = await Promise.all(objects.map(({ name }) => readCopy(destination, name)))
  return copies.flat().sort((a, b) => a.position - b.position || a.ms - b.ms)
}

export const noBackupsError = ({ name }: Destination): AllwriteError =>
  new AllwriteError('configuration', `there are no backups in "${name}"`, {
    hint: 'Take a backup with "allwrite backup --to".',
  })

/** The name of a manifest that describes no backup. */
const formatMarker = '00000000T000000Z'

/**
 * Makes releases before 0.4.0 reject the destination, as they do if any manifest has another version. They know of only
 * one history, so they would restore abandoned commits and delete the data of the other histories.
 */
export const rejectOlderReleases = (destination: Destination): Promise<void> =>
  writeJson(destination, manifestPathOf(formatMarker), { version: 2 })

const readCopy = async (destination: Destination, path: string): Promise<StoredBackup[]> => {
  const name = namePattern.exec(path)?.[1]
  if (name === undefined || name === formatMarker) return []
  const facts = (await readJson(destination, path)) as BackupManifest | undefined
  // Another backup may have just pruned it.
  if (facts === undefined) return []
  if (facts.version !== 1) {
    throw new AllwriteError('configuration', `"${path}" in "${destination.name}" was written by a newer Allwrite`)
  }
  return [{ ...facts, name }]
}

/** Writes the manifest that turns the objects in `data/` into a base backup. Returns the backup's unique name. */
export const writeManifest = async (destination: Destination, facts: BackupManifest, begun: Date): Promise<string> => {
  const taken = new Set((await destination.list(manifestPrefix)).map((object) => object.name))
  const time = begun.toISOString().replaceAll(/[-:]|\.\d+/g, '')
  let name = time
  for (let i = 2; taken.has(manifestPathOf(name)); i++) name = `${time}-${i}`
  await writeJson(destination, manifestPathOf(name), facts)
  return name
}

export const manifestPathOf = (name: string): string => `${manifestPrefix}${name}.json`

/** Deletes the manifests, so that these backups no longer exist. Their data objects remain. */
export const deleteManifests = (destination: Destination, copies: readonly StoredBackup[]): Promise<void> =>
  destination.remove(copies.map(({ name }) => manifestPathOf(name)))

/** Writes an object of a backup that is in progress, and returns its size and checksum. */
export const writeBackupFile = async (
  destination: Destination,
  dir: string,
  name: string,
  bytes: Buffer,
): Promise<BackupFile> => {
  await destination.write(dir + name, bytes)
  return { name, bytes: bytes.length, sha256: sha256(bytes) }
}

/** Returns the names of the copy's objects that do not exist. */
export const missingFiles = async (destination: Destination, facts: BackupManifest): Promise<readonly string[]> => {
  const dir = dataPrefixOf(facts)
  const present = new Set((await destination.list(dir)).map((object) => object.name))
  return [...facts.pieces, ...facts.files].map(({ name }) => dir + name).filter((name) => !present.has(name))
}

/** @throws AllwriteError unavailable: an object was deleted during the backup, for example by a lifecycle rule of the bucket */
export const requireAllFiles = async (destination: Destination, facts: BackupManifest): Promise<void> => {
  const [missing] = await missingFiles(destination, facts)
  if (missing !== undefined)
    throw new AllwriteError('unavailable', `"${missing}" has disappeared from "${destination.name}"`)
}

/**
 * Reads an object of a backup and verifies its checksum.
 *
 * @throws AllwriteError configuration if the object is missing or damaged
 */
export const readBackupFile = async (
  destination: Destination,
  copy: StoredBackup,
  { name, sha256: expected }: BackupFile,
): Promise<Buffer> => {
  const bytes = await destination.read(dataPrefixOf(copy) + name)
  if (bytes !== undefined && sha256(bytes) === expected) return bytes
  throw damagedBackupError(
    copy,
    `"${dataPrefixOf(copy)}${name}" in "${destination.name}" is ${bytes ? 'corrupt' : 'missing'}.`,
  )
}

export const damagedBackupError = (copy: StoredBackup, detail: string, cause?: unknown): AllwriteError =>
  new AllwriteError('configuration', `the backup ${copy.name} is damaged`, {
    detail,
    hint: 'Use an earlier backup. Run "allwrite backup list" to see the available backups.',
    cause,
  })

const sha256 = (bytes: Buffer): string => createHash('sha256').update(bytes).digest('hex')

/**
 * Initializes the destination as an archive of this journal, unless it already is an archive.
 *
 * @throws AllwriteError configuration if it contains other files
 */
export const openArchive = async (destination: Destination, identity: string): Promise<void> => {
  // In this order, an archive that another writer is creating is not mistaken for other files.
  if (await destination.isEmpty()) return writeJson(destination, archiveFile, { version: 1, journal: identity })
  if ((await readIdentity(destination)) !== undefined) return
  throw new AllwriteError('configuration', `"${destination.name}" is not empty and contains no backups`, {
    hint: 'Choose another destination.',
  })
}

/** Returns the identity of the journal for which the archive was created, or undefined if there is no archive. */
export const readIdentity = async (destination: Destination): Promise<string | undefined> => {
  const facts = (await readJson(destination, archiveFile)) as { readonly journal: string } | undefined
  return facts?.journal
}

export const writeJson = (destination: Destination, name: string, value: object): Promise<void> =>
  destination.write(name, Buffer.from(`${JSON.stringify(value, undefined, 2)}\n`))

/** Reads a JSON object that Allwrite wrote, or returns undefined if it is absent. Only the syntax is validated. */
export const readJson = async (destination: Destination, name: string): Promise<unknown> => {
  const bytes = await destination.read(name)
  try {
    return bytes === undefined ? undefined : JSON.parse(bytes.toString())
  } catch (thrown) {
    throw new AllwriteError('configuration', `"${name}" in "${destination.name}" is damaged`, {
      detail: AllwriteError.from(thrown).message,
      cause: thrown,
    })
  }
}

/**
 * Returns the unique identity of a cluster's journal, which is stored in the header of each segment file.
 *
 * @throws AllwriteError configuration if the directory contains no journal
 */
export const journalIdentity = (directory: string): string => {
  const newest = readdirSync(directory)
    .filter((name) => name.endsWith('.seg'))
    .sort()
    .at(-1)
  const identity = newest === undefined ? undefined : identityIn(join(directory, newest))
  if (identity !== undefined) return identity
  throw new AllwriteError('configuration', `there is no journal in "${directory}"`)
}

const identityIn = (path: string): string | undefined => {
  const file = openSync(path, 'r')
  try {
    const start = Buffer.alloc(headerStartBytes)
    readSync(file, start, 0, start.length, 0)
    const bytes = Buffer.alloc(headerLength(start) ?? 0)
    readSync(file, bytes, 0, bytes.length, 0)
    return decodeHeader(bytes)?.header.identity.toString('hex')
  } finally {
    closeSync(file)
  }
}
