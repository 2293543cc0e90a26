/**
 * Stores the state of the RDS API in the registry.
 *
 * @module
 */
import { randomUUID } from 'node:crypto'
import { AllwriteError } from '../../core/errors.ts'
import { changeField, type RegistryCache } from './registry-cache.ts'
import { emptyState, type RdsState } from '../model/rds-state.ts'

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

export function createRdsStore(registry: Pick<RegistryCache, 'now' | 'change'>): RdsStore {
  return {
    get stored() {
      return registry.now().rds
    },
    change(edit) {
      const id = randomUUID()
      return changeField(registry, 'rds', (before) => edited(before, id, edit))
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
