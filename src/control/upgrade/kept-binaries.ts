/**
 * Keeps the nodes on their PostgreSQL binaries during an upgrade. The new supervisor has the options of the old one, but
 * `restart --pg-bin` may have moved nodes to other binaries since. A service manager may start it, so the request is a file.
 *
 * If that supervisor fails to start, the request stays for the next attempt. It applies only to a start with the same
 * `--pg-bin`, because a different value means that the operator has chosen other binaries.
 *
 * @module
 */
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { pathsOf, readClusterFile } from '../data-dir/cluster-dir.ts'
import { readJson, writeJson } from '../json.ts'
import { readLastPgBin } from '../processes/node-slot.ts'

export interface NodeBinaries {
  /** For new nodes. If null, the binaries that Allwrite installs are used. */
  readonly pgBin: string | null
  readonly byNode: ReadonlyMap<number, string | null>
}

const pathOf = (dir: string): string => join(pathsOf(dir).run, 'keep-binaries.json')

/** Asks the next supervisor to keep the binaries of the nodes that it adopts, if its `--pg-bin` is `option`. */
export const requestKeptBinaries = (dir: string, option: string | null): void => writeJson(pathOf(dir), { option })

export const clearKeptBinaries = (dir: string): void => rmSync(pathOf(dir), { force: true })

/** Returns true if an upgrade has made the request for a supervisor whose `--pg-bin` is `option`. */
export const mustKeepBinaries = (dir: string, option: string | null): boolean =>
  readJson(pathOf(dir))?.['option'] === option

/**
 * Returns the binaries that each node last ran with. New nodes get those of `--pg-bin`, unless the others have left them.
 * @param running the nodes whose agents are running
 * @param option the value of `--pg-bin`
 */
export function readNodeBinaries(dir: string, running: readonly number[], option: string | null): NodeBinaries {
  const byNode = new Map<number, string | null>()
  for (const node of readClusterFile(dir)?.members ?? []) {
    const pgBin = readLastPgBin(dir, node)
    if (pgBin !== undefined) byNode.set(node, pgBin)
  }
  // `restart --all` skips a stopped node, so its binaries may be outdated or deleted.
  const used = [...byNode].filter(([node]) => running.length === 0 || running.includes(node)).map(([, pgBin]) => pgBin)
  const [first = option] = used
  return { pgBin: used.includes(option) ? option : first, byNode }
}
