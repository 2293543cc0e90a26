/**
 * The directory through which the agent passes responses and downloaded objects to backends. It is on the node's disk,
 * because an object can be large. Backends derive its path from `data_directory`, which no user can change.
 *
 * @module
 */
import { chmodSync, mkdirSync, rmSync } from 'node:fs'
import { writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { ensureOwned, serverIdentity } from '../../../postgres/index.ts'

export const exchangeName = 'exchange'

export interface Exchange {
  /** Creates a file that only the agent and the server can read, and returns its path. */
  create(name: string, text: string): Promise<string>
  pathOf(name: string): string
}

/** Removes the files of an earlier agent. The directory is created when it is first needed. */
export function openExchange(nodeDir: string): Exchange {
  const dir = join(nodeDir, exchangeName)
  const identity = serverIdentity()
  let exists = false
  rmSync(dir, { recursive: true, force: true })
  const pathOf = (name: string): string => join(dir, name)
  return {
    pathOf,
    async create(name, text) {
      if (!exists) {
        mkdirSync(dir, { recursive: true })
        // The server's user can open a file whose name it knows, but can neither list nor create files.
        chmodSync(dir, 0o711)
        exists = true
      }
      await writeFile(pathOf(name), text, { mode: 0o600, flag: 'wx' })
      ensureOwned(pathOf(name), identity)
      return pathOf(name)
    },
  }
}
