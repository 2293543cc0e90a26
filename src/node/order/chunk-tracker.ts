/**
 * Tracks the chunks of large writesets that no record refers to yet. The journal must retain these entries even after
 * this node has applied past them, because the record that needs them comes later.
 *
 * Tracking expires, because a transaction may be lost after its chunks were sent, in which case no record follows.
 * Once the first chunk is older than the certification window, the record could only abort.
 *
 * @module
 */
import type { ChunkedChanges, Entry } from '../../core/writeset.ts'
import { position as toPosition, type Position } from '../../core/ids.ts'
import type { Journal } from '../../journal/contract.ts'
import { windowDefault } from '../../core/certifier.ts'
import { AllwriteError } from '../../core/errors.ts'

export interface ChunkTracker {
  see(at: Position, entry: Entry): void
  /** Returns the position of the oldest chunk that still awaits its record, or undefined if there is none. */
  oldest(): Position | undefined
}

export const createChunkTracker = (): ChunkTracker => {
  // One entry per open large transaction. A node's new fence removes the entries of its older incarnations.
  const open = new Map<string, { node: number; incarnation: number; first: Position }>()
  return {
    see(at, entry) {
      // The map is ordered by first chunk, so the oldest transactions come first.
      for (const [key, { first }] of open) {
        if (first >= at - windowDefault) break
        open.delete(key)
      }
      if (entry.kind === 'chunk') {
        const key = `${entry.node}/${entry.incarnation}/${entry.transaction}`
        if (!open.has(key)) open.set(key, { node: entry.node, incarnation: entry.incarnation, first: at })
      } else if (entry.kind === 'group') {
        for (const { changes } of entry.records) {
          if (changes.kind === 'chunked') open.delete(`${entry.node}/${entry.incarnation}/${changes.transaction}`)
        }
      } else if (entry.kind === 'fence') {
        for (const [key, set] of open) {
          if (set.node === entry.node && set.incarnation < entry.incarnation) open.delete(key)
        }
      }
    },
    oldest() {
      let oldest: number | undefined
      for (const { first } of open.values()) if (oldest === undefined || first < oldest) oldest = first
      return oldest === undefined ? undefined : toPosition(oldest)
    },
  }
}

/**
 * Reads a large writeset back from the journal and yields its bytes chunk by chunk.
 * @param decode decodes a stored payload into an entry
 * @throws AllwriteError journal_corrupt if a chunk is missing
 */
export async function* readChunksOf(
  journal: Pick<Journal, 'read'>,
  origin: { readonly node: number; readonly incarnation: number },
  changes: ChunkedChanges,
  decode: (stored: { id: Entry; payload: Uint8Array }) => Entry,
  signal: AbortSignal,
): AsyncGenerator<Uint8Array> {
  let next = 0
  for await (const batch of journal.read(changes.first, { to: changes.last, signal })) {
    for (const stored of batch) {
      if (stored.id.node !== origin.node || stored.id.incarnation !== origin.incarnation) continue
      const entry = decode({ id: stored.id as Entry, payload: stored.payload })
      if (entry.kind !== 'chunk' || entry.transaction !== changes.transaction || entry.index !== next) continue
      next += 1
      yield entry.bytes
    }
  }
  if (next !== changes.chunks) {
    throw new AllwriteError(
      'journal_corrupt',
      `a large writeset has ${next} of its ${changes.chunks} chunks in the journal`,
      {
        detail: `The chunks were expected at positions ${changes.first} to ${changes.last}.`,
      },
    )
  }
}
