/**
 * Marks a data directory as a copy that its node has not adopted yet. The marker is a file inside the directory, so
 * both appear atomically.
 *
 * @module
 */
import { existsSync, readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { nodeId, position, type NodeId, type Position } from '../../core/ids.ts'
import { replaceFileSync } from '../../wire/durable-file.ts'

const fileName = 'allwrite.copy'

export interface CopyMarker {
  readonly donor: NodeId
  /**
   * The end of the journal just after the donor's certification results were read. They include the aborts of the two
   * preceding certification windows.
   */
  readonly verdictsAt: Position
}

export const writeCopyMarker = (directory: string, mark: CopyMarker, durable: boolean): void =>
  replaceFileSync(join(directory, fileName), JSON.stringify(mark), { durable })

export const hasCopyMarker = (directory: string): boolean => existsSync(join(directory, fileName))

export const readCopyMarker = (directory: string): CopyMarker | undefined => {
  const path = join(directory, fileName)
  if (!existsSync(path)) return undefined
  const fields = JSON.parse(readFileSync(path, 'utf8')) as Record<keyof CopyMarker, number>
  return { donor: nodeId(fields.donor), verdictsAt: position(fields.verdictsAt) }
}

export const removeCopyMarker = (directory: string): void => rmSync(join(directory, fileName))
