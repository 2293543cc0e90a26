/**
 * Stores a JSON document that all machines share. It is in `DIR/NAME.json` until the cluster is opened to other machines,
 * and in the registry's field `NAME` from then on. The file does not exist before the first change.
 *
 * To add a document, add its field to the registry and its name to {@link names}. Bound its size, because every machine
 * reads the registry once a second.
 *
 * @module
 */
import { join } from 'node:path'
import type { ClusterDir } from '../data-dir/cluster-dir.ts'
import { readJson, writeJson } from '../json.ts'
import type { RegistryCache } from './registry-cache.ts'
import type { Registry } from '../model/registry.ts'

const names = ['rds', 'settings', 'proxyTokens'] as const
type Name = (typeof names)[number]
export type SharedDocuments = Pick<Registry, Name>

export interface SharedState {
  /** The latest known documents. Callers must not modify them. */
  readonly stored: SharedDocuments
  /**
   * Replaces a document durably with the result of `edit`. If `edit` throws, nothing changes. It may be called several
   * times, and may receive its own result.
   */
  change<Key extends Name>(
    name: Key,
    edit: (before: SharedDocuments[Key]) => NonNullable<SharedDocuments[Key]>,
  ): Promise<void>
  /** Brings {@link stored} up to date, if the registry is in etcd. @throws AllwriteError if etcd does not respond in time */
  refresh(signal: AbortSignal): Promise<void>
}

const pathOf = (dir: string, name: Name): string => join(dir, `${name}.json`)

/** Reads the documents of a cluster that has no registry. They are not validated, because only Allwrite writes them. */
export const readUnsharedDocuments = (dir: string): SharedDocuments =>
  Object.fromEntries(names.map((name) => [name, readJson(pathOf(dir, name))]).filter(([, document]) => document))

export function createSharedState(cluster: ClusterDir, registry: RegistryCache, onChange: () => void): SharedState {
  let local = readUnsharedDocuments(cluster.dir)
  const hasRegistry = (): boolean => cluster.file.machine !== undefined
  return {
    get stored() {
      return hasRegistry() ? registry.now() : local
    },
    async change(name, edit) {
      const edited = (before: Registry): Registry => ({ ...before, [name]: edit(before[name]) })
      if (registry.isShared) await registry.change(edited)
      else if (hasRegistry()) registry.write(edited(registry.now()))
      else {
        const next = edit(local[name])
        writeJson(pathOf(cluster.dir, name), next)
        local = { ...local, [name]: next }
      }
      onChange()
    },
    async refresh(signal) {
      if (registry.isShared) await registry.refresh(signal)
    },
  }
}
