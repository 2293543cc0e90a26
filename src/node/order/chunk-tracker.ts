/**
 * Tracks the chunks of large writesets whose records have not been applied. The journal must retain these entries even
 * after this node has applied past them, because the record that needs them comes later (ADR 130).
 *
 * Tracking expires, because a transaction may be lost after its chunks were sent, in which case no record follows.
 * Once its newest chunk is older than the certification window, the record could only abort. One window of entries
 * therefore shows all transactions that can still commit.
 *
 * @module
 */
import type { AppendId, ChunkedChanges, Entry } from '../../core/writeset.ts'
import { position as toPosition, type Position } from '../../core/ids.ts'
import type { Journal } from '../../journal/contract.ts'
import { windowDefault } from '../../core/certifier.ts'
import { decodeEntry } from '../../core/entry.ts'
import { AllwriteError } from '../../core/errors.ts'

export interface ChunkTracker {
  see(at: Position, entry: Entry): void
  /**
   * Returns the position of the oldest chunk that a record after `applied` may need, or undefined if there is none. If the
   * tracker has not seen the first chunk of such a record, it returns 1.
   * @param applied must not decrease from one call to the next
   */
  oldest(applied: Position): Position | undefined
}

interface OpenChunks {
  readonly origin: Omit<AppendId, 'number'>
  readonly first: Position
  readonly last: Position
}

const nameOf = ({ node, incarnation }: AppendId, transaction: number): string => `${node}/${incarnation}/${transaction}`

export const createChunkTracker = (window = windowDefault): ChunkTracker => {
  /** The transactions without a record, ordered by their newest chunk. */
  const open = new Map<string, OpenChunks>()
  /** The first chunk and the record of the others. */
  let recorded: { readonly first: Position; readonly at: Position }[] = []
  return {
    see(at, entry) {
      for (const [name, { last }] of open) {
        if (last >= at - window) break
        open.delete(name)
      }
      if (entry.kind === 'chunk') {
        const name = nameOf(entry, entry.transaction)
        const first = open.get(name)?.first ?? (entry.index === 0 ? at : toPosition(1))
        open.delete(name)
        open.set(name, { origin: { node: entry.node, incarnation: entry.incarnation }, first, last: at })
      } else if (entry.kind === 'group') {
        for (const { changes } of entry.records) {
          if (changes.kind !== 'chunked') continue
          open.delete(nameOf(entry, changes.transaction))
          recorded.push({ first: changes.first, at })
        }
      } else if (entry.kind === 'fence') {
        for (const [name, { origin }] of open) {
          if (origin.node === entry.node && origin.incarnation < entry.incarnation) open.delete(name)
        }
      }
    },
    oldest(applied) {
      recorded = recorded.filter(({ at }) => at > applied)
      const oldest = [...open.values(), ...recorded].reduce((least, { first }) => Math.min(least, first), Infinity)
      return oldest === Infinity ? undefined : toPosition(oldest)
    },
  }
}

/**
 * Returns the first position that a node needs in order to continue after `applied`. That is one certification window before
 * it (RULES 9), or the first chunk of a large transaction that was open then. It is never before `first`.
 */
export async function findFirstNeeded(
  journal: Pick<Journal, 'read'>,
  { first, applied, window = windowDefault }: { first: Position; applied: Position; window?: number },
  signal: AbortSignal,
): Promise<Position> {
  for (let span = window; applied - window > first; span *= 2) {
    const from = toPosition(Math.max(first, applied - span))
    const tracker = createChunkTracker(window)
    for await (const batch of journal.read(from, { to: applied, signal }))
      for (const { position, id, payload } of batch) tracker.see(position, decodeEntry(id, payload))
    const oldest = tracker.oldest(applied) ?? applied
    if (oldest >= from) return toPosition(Math.min(oldest, applied - window))
    if (from === first) break
  }
  return first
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
