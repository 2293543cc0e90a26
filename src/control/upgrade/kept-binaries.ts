/**
 * Keeps the nodes on their PostgreSQL binaries during an upgrade. The new supervisor has the options of the old one, but
 * `restart --pg-bin` may have moved nodes to other binaries since. A service manager may start it, so the request is a file.
 *
 * @module
 */
import { existsSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { pathsOf } from '../data-dir/cluster-dir.ts'
import { readJson, writePrivate } from '../json.ts'
import { agentConfigPath } from '../supervisor/node-slot.ts'

export interface NodeBinaries {
  /** For nodes that are not running, and for new ones. If null, the binaries that Allwrite installs are used. */
  readonly pgBin: string | null
  /** For the running nodes. */
  readonly byNode: ReadonlyMap<number, string | null>
}

const pathOf = (dir: string): string => join(pathsOf(dir).run, 'keep-binaries')

/** Asks the next supervisor to keep the binaries of the nodes that it adopts. */
export const requestKeptBinaries = (dir: string): void => writePrivate(pathOf(dir), '')

export const clearKeptBinaries = (dir: string): void => rmSync(pathOf(dir), { force: true })

/**
 * Returns the binaries for a starting supervisor.
 * @param running the nodes whose agents it will adopt
 * @param option the value of `--pg-bin`
 */
export function chooseBinaries(dir: string, running: readonly number[], option: string | null): NodeBinaries {
  const binariesOf = (node: number): string | null => {
    const pgBin = readJson(agentConfigPath(dir, node))?.['pgBin']
    return typeof pgBin === 'string' ? pgBin : null
  }
  const byNode = new Map(existsSync(pathOf(dir)) ? running.map((node) => [node, binariesOf(node)]) : [])
  const used = [...byNode.values()]
  const [first = option] = used
  return { pgBin: used.includes(option) ? option : first, byNode }
}
