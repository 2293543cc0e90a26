/**
 * An archive in a directory.
 *
 * @module
 */
import { randomUUID } from 'node:crypto'
import { mkdir, readFile, readdir, rm, rmdir, stat } from 'node:fs/promises'
import { dirname, join, relative, sep } from 'node:path'
import { AllwriteError } from '../../core/errors.ts'
import { systemCode, errorTextOf } from '../../postgres/index.ts'
import { fsyncDirectory, replaceFile } from '../../wire/durable-file.ts'
import type { Destination, StoredObject } from './destination.ts'

/** The subdirectory for files that are being written, and for partial files left by killed writers. */
const unfinished = 'unfinished'
/** The entries that a directory may contain and still count as empty, including the file system's own. */
const ignoredNames: readonly string[] = [unfinished, 'lost+found']
/** The age at which a partial file is considered abandoned, ms. No write takes this long. */
const unfinishedMsMax = 3_600_000

/** @param directory created on the first write */
export const directoryDestination = (directory: string): Destination => {
  const unfinishedFolder = join(directory, unfinished)

  const clearUnfinished = async (): Promise<void> => {
    const made = await mkdir(unfinishedFolder, { recursive: true, mode: 0o700 })
    if (made !== undefined) await syncParents(unfinishedFolder, made)
    for (const { name, ms } of await filesBelow(unfinishedFolder, unfinishedFolder)) {
      if (ms < Date.now() - unfinishedMsMax) await rm(join(unfinishedFolder, name), { force: true })
    }
  }
  let cleared: Promise<void> | undefined

  const write = async (name: string, bytes: Buffer): Promise<void> => {
    await (cleared ??= clearUnfinished().catch((error: unknown) => {
      cleared = undefined
      throw error
    }))
    const path = join(directory, name)
    await mkdir(dirname(path), { recursive: true, mode: 0o700 })
    await replaceFile(path, bytes, { temporary: join(unfinishedFolder, randomUUID()) })
    // A directory that exists may have been created by a write that failed or has not finished.
    await syncParents(dirname(path), join(directory, name.split('/')[0]!))
  }

  const remove = async (names: readonly string[]): Promise<void> => {
    for (const name of names) await rm(join(directory, name), { force: true })
    for (const path of new Set(names.map((name) => dirname(join(directory, name))))) {
      await fsyncDirectory(path).catch(orAbsent(undefined))
      if (path !== directory) await rmdir(path).catch(() => undefined)
    }
  }

  const withContext = async <T>(what: string, work: Promise<T>): Promise<T> => {
    try {
      return await work
    } catch (thrown) {
      if (systemCode(thrown) === undefined) throw thrown
      throw new AllwriteError('configuration', `could not ${what} "${directory}"`, {
        detail: errorTextOf(thrown),
        cause: thrown,
      })
    }
  }

  return {
    name: directory,
    isEmpty: () =>
      withContext(
        'read',
        readdir(directory).then((names) => names.every((name) => ignoredNames.includes(name)), orAbsent(true)),
      ),
    list: (below) => withContext('read', filesBelow(directory, join(directory, below))),
    read: (name) => withContext('read', readFile(join(directory, name)).catch(orAbsent(undefined))),
    write: (name, bytes) => withContext('write to', write(name, bytes)),
    remove: (names) => withContext('delete from', remove(names)),
  }
}

/** Makes the directories from `path` up to its ancestor `top` durable. Each is an entry in its parent. */
const syncParents = async (path: string, top: string): Promise<void> => {
  for (let at = path; at.length >= top.length; at = dirname(at)) await fsyncDirectory(dirname(at))
}

const orAbsent =
  <T>(value: T) =>
  (thrown: unknown): T => {
    if (systemCode(thrown) === 'ENOENT') return value
    throw thrown
  }

const filesBelow = async (root: string, directory: string): Promise<readonly StoredObject[]> => {
  const entries = await readdir(directory, { recursive: true, withFileTypes: true }).catch(orAbsent([]))
  const found = entries
    .filter((entry) => entry.isFile())
    .map(async ({ parentPath, name }) => {
      const path = join(parentPath, name)
      // The file may have been deleted since the listing.
      const facts = await stat(path).catch(orAbsent(undefined))
      return facts === undefined ? [] : [{ name: relative(root, path).split(sep).join('/'), ms: facts.mtimeMs }]
    })
  return (await Promise.all(found)).flat()
}
