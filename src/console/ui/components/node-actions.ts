/**
 * Starts node actions, and reports their outcome on whichever page the user has moved to.
 *
 * @module
 */
import { effect } from '@preact/signals'
import type { NodeActionRequest, Operation } from '../../api.ts'
import { command } from '../data/client.ts'
import { overview } from '../data/live.ts'
import { capitalize } from '../format.ts'
import { showToast } from './feedback.tsx'

/** The running operations that this tab has started. */
const pending = new Set<number>()

export const describeOperation = ({ action, node }: Pick<Operation, 'action' | 'node'>): string =>
  `${action === 'write-node' ? 'Send writes to' : capitalize(action)} ${node ?? 'node'}`

export async function startNodeAction(request: NodeActionRequest): Promise<void> {
  pending.add((await command('nodes/action', request)).id)
}

effect(() => {
  for (const operation of overview.value?.operations ?? []) {
    if (operation.state === 'running' || !pending.delete(operation.id)) continue
    if (operation.error !== null) showToast('bad', `${describeOperation(operation)} failed: ${operation.error.message}`)
  }
})
