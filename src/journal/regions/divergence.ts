/**
 * Checks that an upstream journal continues a follower's store. If the primary's disk was restored from a snapshot, its
 * journal has the same identity, but it ends too early or has other entries at the positions that the snapshot lacked.
 *
 * @module
 */
import { isDeepStrictEqual } from 'node:util'
import { AllwriteError } from '../../core/errors.ts'
import { position as asPosition } from '../../core/ids.ts'
import { timeLimit } from '../cancel.ts'
import type { StoredEntry } from '../contract.ts'
import type { FileJournal } from '../file/client.ts'
import { decodeRecords } from '../file/record.ts'
import type { Store } from '../file/store.ts'
import { upstreamSilentMs, slowestBytesPerMs, type Upstream } from './upstream.ts'

/** The number of entries at the end of the store that are compared. */
const comparedMax = 32
/** Fewer entries are compared if they exceed this size, because they cross the WAN again. The last one always is. */
const comparedBytesMax = 1024 * 1024

/**
 * Returns how the upstream differs from the store, or undefined if it does not. The store must not change meanwhile.
 * @throws AllwriteError position_trimmed if the upstream no longer has the store's last entry; cancelled if it is silent
 */
export const findDivergence = async (
  store: Store,
  { client, last }: Upstream,
  signal: AbortSignal,
): Promise<string | undefined> => {
  const own = await readNewest(store)
  using limit = timeLimit(signal, upstreamSilentMs + bytesOf(own) / slowestBytesPerMs)
  // The store may have grown since the upstream was chosen.
  const end = last < store.last ? (await client.tail(limit.signal)).last : last
  if (end < store.last) return `it ends at position ${end}, but the copy has position ${store.last}`
  const position = await firstDifference(own, client, limit.signal).catch((thrown: unknown) => {
    if (AllwriteError.from(thrown).code !== 'position_trimmed') throw thrown
    return firstDifference(own.slice(-1), client, limit.signal)
  })
  return position === undefined ? undefined : `it has a different entry at position ${position}`
}

const bytesOf = (entries: readonly StoredEntry[]): number =>
  entries.reduce((sum, { payload }) => sum + payload.length, 0)

const readNewest = async (store: Store): Promise<readonly StoredEntry[]> => {
  const { first, last } = store.tail()
  const entries: StoredEntry[] = []
  const cursor = store.cursor(Math.max(first, last - comparedMax + 1))
  try {
    while (!cursor.atTail) {
      const run = await cursor.fromDisk(last, comparedBytesMax)
      entries.push(...decodeRecords(run.bytes, run.first))
      while (entries.length > 1 && bytesOf(entries) > comparedBytesMax) entries.shift()
    }
  } finally {
    cursor.close()
  }
  return entries
}

const firstDifference = async (
  own: readonly StoredEntry[],
  client: FileJournal,
  signal: AbortSignal,
): Promise<number | undefined> => {
  const from = own[0]?.position
  if (from === undefined) return undefined
  for await (const entries of client.read(from, { to: asPosition(from + own.length - 1), signal })) {
    for (const { id, position, payload } of entries) {
      const ours = own[position - from]!
      if (!isDeepStrictEqual(id, ours.id) || Buffer.compare(payload, ours.payload) !== 0) return position
    }
  }
  return undefined
}
