/**
 * Tracks data that has not been flushed to disk. A server without fsync (`--fsync off`) survives a process crash, but
 * not a machine crash. Its pages and WAL may then be torn, and it would not notice (RULES 3).
 *
 * The file `unsynced` in the node's directory holds the machine's boot ID. It exists from before such a server starts
 * until the directory is flushed after a clean stop. If it names a different boot, the data cannot be trusted.
 *
 * Without the file, the data is trusted. Either it was flushed, or an operator removed the file to continue with the
 * existing data.
 *
 * @module
 */
import { execFile } from 'node:child_process'
import { existsSync, readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { fsyncDirectory, replaceFile } from '../../wire/durable-file.ts'

const pathOf = (nodeDir: string): string => join(nodeDir, 'unsynced')

/**
 * Returns the machine's boot ID. Only Linux provides one. Elsewhere this returns undefined, and no marker is written or
 * checked.
 */
const bootId = (): string | undefined => {
  try {
    return readFileSync('/proc/sys/kernel/random/boot_id', 'utf8').trim()
  } catch {
    return undefined
  }
}

/** Whether the machine has rebooted since unflushed data was written here. */
export const hasRebootedUnsynced = (nodeDir: string): boolean => {
  const path = pathOf(nodeDir)
  const now = bootId()
  return now !== undefined && existsSync(path) && readFileSync(path, 'utf8').trim() !== now
}

/** Writes the marker durably. Call it before a server without fsync writes anything. */
export const markUnsynced = async (nodeDir: string): Promise<void> => {
  const now = bootId()
  if (now === undefined) return
  await replaceFile(pathOf(nodeDir), `${now}\n`)
}

/** Removes the marker after the data that it referred to has been replaced. */
export const removeUnsyncedMarker = (nodeDir: string): void => rmSync(pathOf(nodeDir), { force: true })

/**
 * Flushes the directory's file system and removes the marker. Call it after a clean stop. If the flush fails, the
 * marker stays.
 */
export const flushUnsynced = async (nodeDir: string): Promise<void> => {
  if (!existsSync(pathOf(nodeDir))) return
  await promisify(execFile)('sync', ['--file-system', nodeDir])
  removeUnsyncedMarker(nodeDir)
  await fsyncDirectory(nodeDir)
}
