/**
 * `DIR/region.json`: the epoch that this machine is in, and its promise to a failover (protocol.ts).
 *
 * @module
 */
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { fsyncDirectorySync } from '../../wire/durable-file.ts'
import { readJson, writeJson } from '../json.ts'
import type { LocalState } from '../model/region-protocol.ts'

const pathOf = (dir: string): string => join(dir, 'region.json')

/** Returns undefined if the machine is still in the first epoch, or has just joined. */
export const readRegionState = (dir: string): LocalState | undefined => {
  const fields = readJson(pathOf(dir))
  const state: LocalState | undefined = fields && JSON.parse(JSON.stringify(fields))
  return state
}

export const writeRegionState = (dir: string, state: LocalState): void => {
  writeJson(pathOf(dir), state)
  fsyncDirectorySync(dir)
}

export const deleteRegionState = (dir: string): void => rmSync(pathOf(dir), { force: true })
