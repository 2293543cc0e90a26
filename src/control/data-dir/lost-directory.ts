/**
 * The layout of `DIR/lost/<epoch>/`. A machine creates this directory if it returns after a failover and has journal
 * entries that the new primary region lacks. `<epoch>` is the number of the epoch that the machine was in.
 *
 *     lost.json       a {@link LostManifest}.
 *     journal/        the machine's journal segments. Open them as a copy (`copiedBehind: 0`, `capBytes: Infinity`).
 *     n<i>/verdicts   the certification results of each of the machine's nodes, if the node had any
 *
 * The directory is assembled as `DIR/lost/partial` and then renamed.
 *
 * Allwrite never deletes these directories. The operator may delete them.
 *
 * @module
 */
import { join } from 'node:path'

export interface LostManifest {
  readonly version: 1
  /** The epoch to which the lost entries belong, and its primary region. */
  readonly epoch: number
  readonly region: string
  /** The last position that the cluster kept. All later entries in `journal/` are lost. */
  readonly after: number
  /** The last position in `journal/`. */
  readonly last: number
  /** The nodes that took part in the failover. They never acknowledged any of their lost entries to a client. */
  readonly survivingNodes: readonly number[]
  /** When the machine moved the entries here, in ISO 8601 format. */
  readonly time: string
}

/** Returns the directory that contains one subdirectory for each epoch with lost entries. */
export const lostRoot = (dir: string): string => join(dir, 'lost')

export const lostPaths = (dir: string, epoch: number) => {
  const root = join(lostRoot(dir), String(epoch))
  return {
    root,
    manifest: join(root, 'lost.json'),
    journal: join(root, 'journal'),
    certificationResults: (node: number): string => join(root, `n${node}`, 'verdicts'),
  }
}
