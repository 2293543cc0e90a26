/**
 * Installs the stored files as `DIR/postgresql.conf` and `DIR/pg_hba.conf`. Nodes, proxies, backups and joining machines
 * read only those, and so need not know whether a file is stored for the cluster.
 *
 * Each version is installed once, as recorded in `DIR/settings-installed.json`. A later edit by an operator therefore stays
 * until the next change, and remains possible while the cluster has no quorum.
 *
 * @module
 */
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import * as v from 'valibot'
import { replaceFileSync } from '../../wire/durable-file.ts'
import { readTextFile } from '../../wire/text-file.ts'
import { readClusterFile } from '../data-dir/cluster-dir.ts'
import { readJsonAs, writeJson } from '../json.ts'
import { defaultHbaOfVersion5, knowsAllRules } from '../migrations/hba.ts'
import type { FileName, FileReport, StoredFile, UnstoredName } from '../model/settings.ts'
import { defaultTexts, hashOf } from './text.ts'

const installedSchema = v.record(v.string(), v.object({ id: v.string(), hash: v.string() }))
const recordPath = (dir: string): string => join(dir, 'settings-installed.json')
const readRecord = (dir: string): v.InferOutput<typeof installedSchema> =>
  readJsonAs(installedSchema, recordPath(dir)) ?? {}

export const isInstalled = (dir: string, name: FileName, { id }: StoredFile): boolean =>
  readRecord(dir)[name]?.id === id

/** Reads this machine's file, or the default if there is none. @throws AllwriteError configuration */
export const readLocalText = async (dir: string, name: FileName): Promise<string> =>
  (await readTextFile(join(dir, name))) ??
  (name === 'pg_hba.conf' && !knowsAllRules(readClusterFile(dir)?.clusterVersion)
    ? defaultHbaOfVersion5
    : defaultTexts[name])

/** White space does not count, and a missing file equals an empty one. */
export async function observeUnstored(dir: string, name: UnstoredName): Promise<FileReport> {
  const text = await readTextFile(join(dir, name)).catch(() => 'invalid')
  return { fingerprint: hashOf(text?.replaceAll(/\s/g, '') ?? ''), isEdited: false }
}

/**
 * Replaces this machine's file. It is safe to repeat after a crash.
 * @returns the path of a copy of the previous file, if an operator had written it
 */
export function installFile(dir: string, name: FileName, { id, text }: StoredFile): string | undefined {
  const path = join(dir, name)
  const [record, hash] = [readRecord(dir), hashOf(text)]
  const previous = existsSync(path) ? readFileSync(path) : undefined
  const previousHash = previous && hashOf(previous)
  const mustKeep = previous !== undefined && previousHash !== hash && previousHash !== record[name]?.hash
  if (mustKeep) replaceFileSync(`${path}.replaced`, previous)
  if (previousHash !== hash) replaceFileSync(path, text)
  writeJson(recordPath(dir), { ...record, [name]: { id, hash } })
  return mustKeep ? `${path}.replaced` : undefined
}
