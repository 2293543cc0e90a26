/**
 * Creates the first node of a new cluster from a copy of a node's data and the old journal's entries up to the target
 * position. The node applies those entries as after any restart (ADR 57). It then has the same data that every node had
 * at that position.
 *
 * The result is incomplete until the last step has finished. The caller must ensure that a partial result is not
 * mistaken for a cluster.
 *
 * @module
 */
import { join } from 'node:path'
import { nodeId, type Position } from '../core/ids.ts'
import { withEntryProgress } from '../core/progress.ts'
import type { StoredEntry } from '../journal/contract.ts'
import { writeSuccessor } from '../journal/file/successor.ts'
import { writeCopyMarker } from '../node/join/copy-marker.ts'
import { certificationLogFile } from '../node/join/donor.ts'
import { replaceFileSync } from '../wire/durable-file.ts'
import type { BackupManifest } from './archive/catalog.ts'
import { initialAdmissions } from './initial-admissions.ts'
import type { ReplayNode } from './replay/messages.ts'
import { replayJournal, type ReplayCallbacks } from './replay/replay.ts'

export interface NewNodeOptions extends ReplayNode, ReplayCallbacks {}

/** The journal state that belongs to the data already in the node's directory. */
export interface InitialJournalState {
  readonly copy: Pick<BackupManifest, 'node' | 'from' | 'position' | 'nodes'>
  readonly certificationLog: Buffer
  /** The last position that the cluster will contain. It must not be before the copy's position. */
  readonly to: Position
  /** If set, the cluster is then backtracked to this position. The copied node must have had a backtrack window. */
  readonly back?: Position | undefined
  /** Set if an earlier attempt has failed at an unknown position. */
  readonly diagnosticApply?: 'sql' | undefined
  readonly entries: (from: Position, to: Position) => AsyncIterable<readonly StoredEntry[]>
}

/** @throws any error of `replayJournal` or `entries` */
export const initializeNode = async (options: NewNodeOptions, beginning: InitialJournalState): Promise<void> => {
  const { copy, certificationLog, to, back, entries, diagnosticApply } = beginning
  replaceFileSync(join(options.nodeDir, certificationLogFile), certificationLog, { durable: options.fsync })
  writeCopyMarker(options.dataDir, { donor: nodeId(copy.node), verdictsAt: copy.position }, options.fsync)
  options.onProgress(`restoring the journal up to position ${to}`)
  const output = { now: () => performance.now(), onProgress: options.onProgress }
  const read = (action: string, last: Position) =>
    withEntryProgress(output, action, last - copy.from + 1, entries(copy.from, last))
  await writeSuccessor({
    directory: options.journalDir,
    first: copy.from,
    before: await initialAdmissions(read('scanning the journal', copy.position), copy.nodes),
    entries: read('writing the journal', to),
  })
  await replayJournal(options, { back, diagnosticApply })
}
