/**
 * Appends the chunks of this node's large transactions, and ensures that the journal still has all of them when their
 * record is applied (ADR 130).
 *
 * - The journal deletes its oldest entries at its cap. A transaction is therefore rejected if the entries since its first
 *   chunk would come near the cap. Transactions that fit only one at a time wait for each other.
 * - Nodes stop retaining a transaction's chunks one certification window after the newest. While a transaction waits, it
 *   therefore appends an empty chunk four times per window.
 * - etcd keeps every entry until all live machines have it, and a node's commits wait for the entries before them. A
 *   transaction therefore stays only a little ahead of the other nodes.
 *
 * @module
 */
import { windowDefault } from '../../core/certifier.ts'
import { AllwriteError, assert } from '../../core/errors.ts'
import type { Position } from '../../core/ids.ts'
import type { ChunkedChanges } from '../../core/writeset.ts'
import type { ChunkSink } from '../capture/writeset.ts'

const mebibyte = 1024 ** 2
const gibibyte = 1024 ** 3
/**
 * The share of the cap for large transactions' own changes, and for all entries between the first chunk and the record. The rest is
 * for later entries, until all nodes have applied the record.
 */
const capShare = { own: 0.75, all: 0.9 } as const
/** A transaction up to this size is not checked. Only a cap that is too small for any lagging node could cut it off. */
const uncheckedBytesMax = 16 * mebibyte
const keepAlivesPerWindow = 4
/** After this many chunks, a transaction waits until the other nodes have read the previous such run. */
const pacedChunks = 8

/** The space for the journal on this machine. */
export interface JournalSpace {
  readonly capBytes: number
  /** The journal deletes this much at a time. */
  readonly segmentBytes: number
  readonly directory: string
  /** Returns the free space on the file system of the directory. */
  readonly freeBytes: () => number
}

export interface UploadsOptions {
  readonly appendChunk: (transaction: number, index: number, bytes: Uint8Array) => Promise<Position>
  /** If absent, the space is unlimited. */
  readonly space?: JournalSpace | undefined
  /** Returns whether the cluster version allows {@link ChunkedChanges.isKeptAlive}. */
  readonly mayKeepAlive: () => boolean
  /** Resolves when there is no other node left to wait for (coordination/reader-pacing.ts). */
  readonly whenOthersRead?: ((position: Position) => Promise<void>) | undefined
  readonly window?: number
}

/** The chunks of one transaction. */
export interface Upload extends ChunkSink {
  /** Lets waiting transactions begin. Call it before waiting for another transaction, which may be one of them. */
  release(): void
  /**
   * Appends no more chunks, and returns the changes for the record.
   * @throws AllwriteError too_large if other entries have filled the journal meanwhile
   */
  seal(): ChunkedChanges
  /** Call it when the transaction has an outcome. */
  close(): void
}

export interface Uploads {
  readonly open: () => Upload
  /** Must be called for each new entry of the journal. */
  see(at: Position, byteLength: number): void
}

const formatSize = (bytes: number): string =>
  bytes < gibibyte ? `${Math.ceil(bytes / mebibyte)} MiB` : `${(bytes / gibibyte).toFixed(1)} GiB`

type Counted = keyof typeof capShare

const limitOf = ({ capBytes, segmentBytes }: JournalSpace, counted: Counted): number =>
  Math.max(uncheckedBytesMax, (capBytes - segmentBytes) * capShare[counted])

function capError(space: JournalSpace, counted: Counted, bytes: number): AllwriteError {
  const what = counted === 'own' ? 'Its changes' : 'Its changes and those of concurrent transactions'
  const capNeeded = Math.ceil((bytes / capShare.own + space.segmentBytes) / gibibyte)
  return new AllwriteError('too_large', 'transaction is too large for the journal', {
    detail: `${what} take ${formatSize(bytes)}, but the journal's cap of ${formatSize(space.capBytes)} allows ${formatSize(limitOf(space, counted))}.`,
    hint: `Raise --journal-cap to at least ${capNeeded}GiB on every machine, or split the transaction.`,
  })
}

const diskError = (bytes: number, freeBytes: number, { directory }: JournalSpace): AllwriteError =>
  new AllwriteError('journal_full', 'not enough disk space for the transaction', {
    detail: `Its changes take ${formatSize(bytes)} in the journal, but only ${formatSize(freeBytes)} are free.`,
    hint: `Free space on the file system of ${directory}, or split the transaction.`,
  })

const expiredError = (): AllwriteError =>
  new AllwriteError('conflict', 'could not send the changes of the transaction to the journal in time', {
    detail: 'Other transactions filled a whole certification window between two of its chunks.',
    hint: 'Retry the transaction.',
  })

/** Admits large transactions while they fit into the journal together. */
class Admission {
  readonly #space: JournalSpace | undefined
  readonly #admitted = new Set<Upload>()
  /** The size of all transactions that were admitted since the set was last empty. */
  #bytes = 0
  #emptied = Promise.withResolvers<void>()
  /** The size of all entries that this node has read. */
  journalBytes = 0

  constructor(space: JournalSpace | undefined) {
    this.#space = space
  }

  /** @throws AllwriteError too_large if entries of this size would come near the cap */
  check(counted: Counted, bytes: number): void {
    if (this.#space !== undefined && bytes > limitOf(this.#space, counted)) throw capError(this.#space, counted, bytes)
  }

  async admit(upload: Upload, bytes: number): Promise<void> {
    if (this.#space === undefined || bytes <= uncheckedBytesMax) return
    this.check('own', bytes)
    while (this.#bytes + bytes > limitOf(this.#space, 'own')) await this.#emptied.promise
    const freeBytes = this.#space.freeBytes()
    if (freeBytes < bytes) throw diskError(bytes, freeBytes, this.#space)
    this.#admitted.add(upload)
    this.#bytes += bytes
  }

  release(upload: Upload): void {
    if (!this.#admitted.delete(upload) || this.#admitted.size > 0) return
    this.#bytes = 0
    this.#emptied.resolve()
    this.#emptied = Promise.withResolvers()
  }
}

interface Shared extends UploadsOptions {
  readonly window: number
  readonly admission: Admission
  /** The uploads that are kept alive. */
  readonly alive: Set<OpenUpload>
}

class OpenUpload implements Upload {
  readonly #shared: Shared
  readonly #transaction: number
  readonly #isKeptAlive: boolean
  /** The chunks that the journal has acknowledged. */
  #changes: ChunkedChanges | undefined
  /** The append in flight. There is at most one, so that a rejected chunk leaves no gap in the indexes. */
  #sending: Promise<unknown> | undefined
  /** The value of `journalBytes` before the first chunk. */
  #bytesBefore = 0
  #hasExpired = false
  /** The chunk that the other nodes must have read before the next run of chunks ends. */
  #paced: Position | undefined
  #appends = 0

  constructor(shared: Shared, transaction: number) {
    this.#shared = shared
    this.#transaction = transaction
    this.#isKeptAlive = shared.mayKeepAlive()
    if (this.#isKeptAlive) shared.alive.add(this)
  }

  reserve(bytes: number): Promise<void> {
    return this.#shared.admission.admit(this, bytes)
  }

  async append(bytes: Uint8Array): Promise<ChunkedChanges> {
    if (++this.#appends % pacedChunks === 0) {
      if (this.#paced !== undefined) await this.#shared.whenOthersRead?.(this.#paced)
      this.#paced = this.#changes?.last
    }
    while (this.#sending !== undefined) await this.#sending
    if (this.#changes === undefined) this.#bytesBefore = this.#shared.admission.journalBytes
    this.#check()
    return this.#send(bytes)
  }

  keepAlive(at: Position): void {
    if (this.#changes === undefined || this.#sending !== undefined || this.#hasExpired) return
    // If the journal is full, the next entry causes another attempt.
    if (at - this.#changes.last >= this.#shared.window / keepAlivesPerWindow) void this.#send(new Uint8Array(0))
  }

  #send(bytes: Uint8Array): Promise<ChunkedChanges> {
    const before = this.#changes
    const index = before?.chunks ?? 0
    const sent = this.#shared.appendChunk(this.#transaction, index, bytes).then((at) => {
      this.#hasExpired ||= before !== undefined && at - before.last > this.#shared.window
      return (this.#changes = {
        kind: 'chunked',
        transaction: this.#transaction,
        chunks: index + 1,
        first: before?.first ?? at,
        last: at,
        byteLength: (before?.byteLength ?? 0) + bytes.length,
        ...(this.#isKeptAlive && { isKeptAlive: true }),
      })
    })
    const done = (): void => (this.#sending = undefined)
    this.#sending = sent.then(done, done)
    return sent
  }

  #check(): void {
    if (this.#hasExpired) throw expiredError()
    const { admission } = this.#shared
    admission.check('all', admission.journalBytes - this.#bytesBefore)
  }

  release(): void {
    this.#shared.admission.release(this)
  }

  seal(): ChunkedChanges {
    this.#shared.alive.delete(this)
    this.#check()
    assert(this.#changes !== undefined, 'a chunked writeset has a chunk')
    return this.#changes
  }

  close(): void {
    this.#shared.alive.delete(this)
    this.release()
  }
}

export const createUploads = (options: UploadsOptions): Uploads => {
  const shared: Shared = {
    ...options,
    window: options.window ?? windowDefault,
    admission: new Admission(options.space),
    alive: new Set(),
  }
  let transaction = 0
  return {
    // The journal stores the number in 32 bits. It only has to differ among open transactions.
    open: () => new OpenUpload(shared, (transaction = (transaction % 0xffff_ffff) + 1)),
    see(at, byteLength) {
      shared.admission.journalBytes += byteLength
      for (const upload of shared.alive) upload.keepAlive(at)
    },
  }
}
