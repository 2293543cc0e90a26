/**
 * Stores the state of the RDS API. It is in `DIR/rds.json` until the cluster is opened to other machines, and in the
 * registry from then on. The file does not exist until the API has changed something.
 *
 * @module
 */
import { randomUUID } from 'node:crypto'
import { join } from 'node:path'
import { AllwriteError } from '../../core/errors.ts'
import type { ClusterDir } from '../data-dir/cluster-dir.ts'
import { readJson, writeJson } from '../json.ts'
import type { RegistryCache } from '../machines/registry-cache.ts'
import { emptyState, type RdsState } from './state.ts'

export interface RdsStore {
  /** The latest known state, or undefined if the API has never changed anything. Callers must not modify it. */
  readonly stored: RdsState | undefined
  /**
   * Calls `edit` with a copy of the current state, and stores the result durably. If `edit` throws, nothing changes. It
   * may be called several times.
   */
  change(edit: (draft: RdsState) => void): Promise<void>
}

/** Every machine reads the registry once a second, so it must stay small. */
const stateBytesMax = 256 * 1024
const editsKept = 16

export function createRdsStore(cluster: ClusterDir, registry: RegistryCache, onChange: () => void): RdsStore {
  const path = join(cluster.dir, 'rds.json')
  const fields = readJson(path)
  // Only Allwrite writes the file.
  let local: RdsState | undefined = fields && { ...emptyState(), ...fields }
  const hasRegistry = (): boolean => cluster.file.machine !== undefined
  return {
    get stored() {
      return hasRegistry() ? registry.now().rds : local
    },
    async change(edit) {
      const id = randomUUID()
      if (registry.isShared) await registry.change((before) => ({ ...before, rds: edited(before.rds, id, edit) }))
      else if (hasRegistry()) registry.write({ ...registry.now(), rds: edited(registry.now().rds, id, edit) })
      else {
        const next = edited(local, id, edit)
        writeJson(path, next)
        local = next
      }
      onChange()
    },
  }
}

function edited(before: RdsState | undefined, id: string, edit: (draft: RdsState) => void): RdsState {
  if (before?.edits.includes(id)) return before
  const draft = structuredClone(before) ?? emptyState()
  const queued = draft.changes.length
  edit(draft)
  draft.edits = [...draft.edits, id].slice(-editsKept)
  // A change that was accepted must be able to finish.
  const isFinishing = draft.changes.length < queued
  const bytes = Buffer.byteLength(JSON.stringify(draft))
  if (!isFinishing && bytes > stateBytesMax && bytes > Buffer.byteLength(JSON.stringify(before ?? {})))
    throw new AllwriteError('configuration', `the RDS API can store at most ${stateBytesMax / 1024} KiB`, {
      hint: 'Delete tags or resources that you no longer need.',
    })
  return draft
}
