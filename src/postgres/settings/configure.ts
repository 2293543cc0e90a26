/**
 * Builds a server's configuration from three layers: Allwrite's defaults, then the user's file, then
 * the values from ALTER SYSTEM. They are all file-based settings, so PostgreSQL shows the source of each value
 * (`pg_file_settings`) and rereads them on a reload.
 *
 * @module
 */
import { existsSync, readFileSync } from 'node:fs'
import { totalmem } from 'node:os'
import { join } from 'node:path'
import { readTextFile } from '../../wire/text-file.ts'
import { replaceFileSync } from '../../wire/durable-file.ts'
import { ensureOwned, serverIdentity } from '../identity.ts'
import { limitsMin, parseSettings, type Setting } from './file.ts'

export interface Machine {
  /** The memory available to the machine's processes, in bytes. */
  readonly memory: number
  /** The number of nodes that share the memory. */
  readonly nodes: number
}

type Assignment = Pick<Setting, 'name' | 'value'>

const MiB = 1024 * 1024
const [buffersMin, buffersMax] = [128, 8192]
const [maintenanceMin, maintenanceMax] = [64, 1024]

/** A custom setting exists only once it has a value. The agent reads this one with SHOW, which would otherwise fail. */
const consistencyDefault: Assignment = { name: 'allwrite.consistency', value: 'session' }

/** Returns the machine's memory in bytes, or the container's limit if that is lower. */
export const machineMemoryBytes = (): number => {
  const limit = process.constrainedMemory()
  return limit > 0 ? Math.min(limit, totalmem()) : totalmem()
}

/**
 * Returns the memory settings for one node. As PostgreSQL's manual suggests, a quarter of its share goes to shared
 * buffers. The rest is left to the OS, which also caches data.
 */
export function settingsFor({ memory, nodes }: Machine): readonly Assignment[] {
  const share = memory / nodes / MiB
  const within = (wanted: number, min: number, max: number): string =>
    `${Math.round(Math.min(max, Math.max(min, wanted)))}MB`
  return [
    { name: 'shared_buffers', value: within(share / 4, buffersMin, buffersMax) },
    { name: 'effective_cache_size', value: within((share * 3) / 4, buffersMin, Infinity) },
    { name: 'maintenance_work_mem', value: within(share / 32, maintenanceMin, maintenanceMax) },
  ]
}

/**
 * Reads the user's settings. Returns an empty list if the file does not exist.
 * @throws AllwriteError configuration
 */
export const readSettings = async (path: string): Promise<readonly Setting[]> =>
  parseSettings((await readTextFile(path)) ?? '', path)

/**
 * Writes the server's configuration file into its data directory.
 * @param defaults values that the user's settings override
 * @returns the file's path
 */
export function configure(
  dataDir: string,
  settings: readonly Setting[],
  machine: Machine,
  defaults: Readonly<Record<string, string>> = {},
): string {
  // The agent passes the limits on the command line, with its own needs added.
  const own = settings.filter(({ name }) => !Object.hasOwn(limitsMin, name))
  const header = [
    '# Written by allwrite at every start and reload. Edit postgresql.conf in the cluster’s data directory instead.',
    "include 'postgresql.conf'",
  ]
  return writeConfig(join(dataDir, 'allwrite.conf'), header, [
    ...settingsFor(machine),
    consistencyDefault,
    ...Object.entries(defaults).map(([name, value]) => ({ name, value: `'${value}'` })),
    ...own,
  ])
}

const lastGoodPath = (dataDir: string): string => join(dataDir, 'allwrite.last-good.conf')

/** Records the user's settings with which the server has just started. */
export const saveLastGoodSettings = (dataDir: string, settings: readonly Setting[]): void =>
  void writeConfig(lastGoodPath(dataDir), ['# The user’s settings at the last successful start.'], settings)

/** Returns undefined if no start was recorded. @throws AllwriteError configuration */
export const readLastGoodSettings = async (dataDir: string): Promise<readonly Setting[] | undefined> =>
  existsSync(lastGoodPath(dataDir)) ? readSettings(lastGoodPath(dataDir)) : undefined

export const formatSettings = (settings: readonly Assignment[]): string =>
  settings.map(({ name, value }) => `${name} = ${value}\n`).join('')

/** Replaces the file atomically: a running server may read it at any time. Writes nothing if it is unchanged, so a full disk does not matter. */
function writeConfig(path: string, header: readonly string[], settings: readonly Assignment[]): string {
  const text = `${header.join('\n')}\n${formatSettings(settings)}`
  if (existsSync(path) && readFileSync(path, 'utf8') === text) return path
  replaceFileSync(path, text, { beforeRename: (temporary) => ensureOwned(temporary, serverIdentity()) })
  return path
}
