/**
 * The rebuild limiter, which prevents endless rebuilds. A diverged node is replaced by a copy of a peer. If the copy
 * diverges on the same record, or divergences keep recurring, copying does not help. The node then stays out of service
 * and keeps its data for an operator.
 *
 * The divergences (`Divergence`) are recorded in a file next to the data directory, which survives a rebuild.
 *
 * @module
 */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { nodeName, type NodeId, type Position } from '../../core/ids.ts'
import { replaceFileSync } from '../../wire/durable-file.ts'

export interface Divergence {
  /** The record that could not be applied, or the applied position when the divergence was detected. */
  readonly position: Position
  /** Unix time, ms. */
  readonly at: number
}

/** The maximum number of rebuilds within `rebuildsWithinMs`, whatever their causes. */
export const rebuildsMax = 3
export const rebuildsWithinMs = 30 * 60_000
/** The number of divergences kept in the file. */
const rememberedMax = 16

const fileOf = (nodeDir: string): string => join(nodeDir, 'trips')

/** Returns the reason why a rebuild would not help, or undefined if it may. */
export const checkRebuildLimit = (earlier: readonly Divergence[], divergence: Divergence): string | undefined => {
  if (earlier.some(({ position }) => position === divergence.position)) {
    return `it has diverged at position ${divergence.position} before, and a rebuild from a peer did not help`
  }
  const recent = earlier.filter(({ at }) => at > divergence.at - rebuildsWithinMs).length
  if (recent < rebuildsMax) return undefined
  return `it was rebuilt ${recent} times within ${rebuildsWithinMs / 60_000} minutes`
}

const readTrips = (nodeDir: string): readonly Divergence[] => {
  try {
    return JSON.parse(readFileSync(fileOf(nodeDir), 'utf8')) as readonly Divergence[]
  } catch {
    // The file is missing, or was truncated by a machine crash. At worst, this allows one extra rebuild.
    return []
  }
}

/**
 * Records a divergence.
 * @returns why the node will not be rebuilt automatically and what an operator can do, or undefined if it will be
 * rebuilt
 */
export const recordDivergence = (node: NodeId, nodeDir: string, divergence: Divergence): string | undefined => {
  const earlier = readTrips(nodeDir)
  const path = fileOf(nodeDir)
  replaceFileSync(path, `${JSON.stringify([...earlier, divergence].slice(-rememberedMax))}\n`)
  const why = checkRebuildLimit(earlier, divergence)
  if (why === undefined) return undefined
  const name = nodeName(node)
  return (
    `The node is not rebuilt automatically: ${why}. Its data is kept. ` +
    `After you fix the cause, remove "${path}", create an empty file "${join(nodeDir, 'rebuild')}", then run "allwrite kill ${name}" and "allwrite start ${name}". The node is then rebuilt from a live node.`
  )
}
