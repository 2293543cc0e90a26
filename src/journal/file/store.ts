/**
 * The segment store: a durable list of entries in one directory, used by one process.
 *
 * Contract
 * 1. Appends are accepted in order and use group commit: all appends that arrived during the previous sync share one
 *    write and one fdatasync. An append is acknowledged, and becomes visible to readers, after that fdatasync.
 * 2. Only one group is in flight at a time. An append is admitted only just before it is written, so a rejected append
 *    changes no state.
 * 3. A failed write or sync is fatal, because the disk's contents are then unknown (a second fsync may falsely report
 *    success). The store rejects all later appends and calls `onFatal`. The process must exit. Recovery then
 *    writes the doubtful records again before it serves them.
 *
 * Errors: `journal_full` if there is no space for the next segment (later appends try again), `unavailable` after a
 * fatal error or after closing, and `journal_corrupt` at start-up or during a read. DESIGN.md gives the rationale.
 *
 * @module
 */
import { randomBytes } from 'node:crypto'
import { dirname, join } from 'node:path'
import { windowDefault } from '../../core/certifier.ts'
import { AllwriteError, assert } from '../../core/errors.ts'
import { position as asPosition } from '../../core/ids.ts'
import type { Incarnation, NodeId, Position } from '../../core/ids.ts'
import type { AppendId } from '../../core/writeset.ts'
import { Admissions } from '../admission.ts'
import type { AdmissionResult } from '../admission.ts'
import type { JournalTail } from '../contract.ts'
import { Cursor } from './cursor.ts'
import type { CursorSource } from './cursor.ts'
import { errnoOf, nodeDisk } from './disk.ts'
import type { Disk, DiskFile } from './disk.ts'
import type { CopyCheckpoint } from './frames.ts'
import { admitGroup, fitsSegment, recordBytes } from './group.ts'
import type { AppendOutcome, Group, Request } from './group.ts'
import { decodeHeader, encodeHeader, haveSameLineage, identityBytes } from './header.ts'
import { recover } from './recover.ts'
import type { Log } from './recover.ts'
import { effectiveCapBytes, planTrim, Reporters, retainBytesDefault } from './retention.ts'
import type { RetentionLimits } from './retention.ts'
import { RecordRing, ringBytesDefault } from './ring.ts'
import type { RecordRun } from './ring.ts'
import { isFull, SpareSegment, startSegment } from './rollover.ts'
import { fillZeros, headerBefore, listSegments, readHeader, segmentBytesDefault, spareName } from './segment.ts'
import type { Segment } from './segment.ts'

export interface StoreOptions {
  readonly directory: string
  readonly disk?: Disk
  readonly segmentBytes?: number
  readonly retainBytes?: number
  readonly capBytes?: number
  /** How long to retain entries if the cap allows, in ms. */
  readonly retainMs?: number
  /**
   * True if no nodes read from this store and other machines also have the journal. Only `retainBytes` are then
   * retained.
   */
  readonly isWitness?: boolean
  readonly ringBytes?: number
  /** Returns the time of a monotonic clock, in ms. */
  readonly nowMs?: () => number
  readonly log?: Log
  /** Called once, on the first failed write or sync. The process should exit with a non-zero status. */
  readonly onFatal?: (error: AllwriteError) => void
  /**
   * If set, the store is a copy of a journal that is durable elsewhere and still has all entries after this position.
   * Appends then do not wait for the disk (use {@link Store.sync} for that), and recovery truncates a damaged tail so
   * that it is copied again.
   */
  readonly copiedBehind?: number
  /** The initial state to use if the directory has no journal. By default, a new, empty journal is created. */
  readonly beginning?: InitialStoreState
}

/** The initial state of a copy of a journal. */
export interface InitialStoreState {
  readonly identity: Buffer
  readonly first: number
  /** The idempotency state just before position `first`. */
  readonly admissions: Admissions
}

/**
 * Accepts appends and reports the journal's tail. This is either the store itself or the journal that the store is a
 * copy of.
 */
export interface Appender {
  /**
   * Appends an entry. `done` is called once, never before this method returns, and on success only when the store's
   * readers can see the entry. `payload` must not change until then.
   */
  append(id: AppendId, payload: Uint8Array, done: (outcome: AppendOutcome) => void): void
  /** Calls `answer` with a tail that includes every append acknowledged before this call. */
  askTail(answer: (tail: JournalTail) => void): void
  /** How far the store has copied the external log, if there is one. */
  readonly place?: CopyCheckpoint | undefined
  /** True if the external log accepts no more entries, and the store has all of them. */
  readonly isSealed?: boolean
  /** Describes how the journal that the store copies differs from the store. Nothing is copied meanwhile. */
  readonly divergence?: string | undefined
  /** Returns true while only followers may receive entries. */
  isBlocked?(): boolean
  /** Returns the position that the store has on disk, or undefined if it is not following a primary. */
  confirm?(): number | undefined
}

/**
 * If fdatasync averages less than this many ms, it is called on the main thread. A round trip through the thread pool
 * costs about 0.04 ms (DESIGN.md), and during the sync, requests can wait in the socket buffers just as well as in a
 * queue.
 */
const blockingSyncMsMax = 0.5

/** The fraction of a segment that must be full before the next segment's file is preallocated. */
const spareShare = 0.5

/** After a failure to create a segment, appends are rejected for this many ms without another attempt. */
const fullRetryMs = 500

/**
 * The number of positions a new copy needs. Certification needs one window of earlier entries, and a node may lag by
 * another window.
 */
const copiedPositions = 2 * windowDefault

/** The minimum interval in ms between retention checks triggered by reports. */
const trimIntervalMs = 1000

/** An open store. Use {@link openStore} to create one. */
export class Store implements Appender, AsyncDisposable {
  readonly identity: Buffer
  readonly #directory: string
  readonly #disk: Disk
  readonly #segmentBytes: number
  readonly #limits: Omit<RetentionLimits, 'keptSinceMs'>
  readonly #retainMs: number | undefined
  readonly #nowMs: () => number
  readonly #log: Log
  readonly #onFatal: (error: AllwriteError) => void
  readonly #reporters: Reporters
  readonly #source: CursorSource
  readonly #ring: RecordRing
  readonly #segments: Segment[]
  readonly #admissions: Admissions
  /**
   * The per-node state that tail() returns. It reflects only durable entries, whereas the admissions run ahead during a
   * sync.
   */
  readonly #nodes = new Map<NodeId, { incarnation: Incarnation; number: number }>()
  readonly #spare: SpareSegment
  readonly #isCopy: boolean
  readonly #listeners = new Set<() => void>()
  #file: DiskFile
  /** Resolves when no {@link sync} is in progress. The file being synced must stay open until then. */
  #synced: Promise<void> = Promise.resolve()
  #requests: Request[] = []
  #durable: number
  #busy = false
  #scheduled = false
  #syncMsMean = 0
  /** The last failed attempt to create a segment. */
  #full: { readonly sinceMs: number; readonly error: unknown } | undefined
  #trimmedMs = -Infinity
  #fatal: AllwriteError | undefined
  #closing = false
  #idle: (() => void) | undefined

  /** Takes ownership of the state that {@link openStore} prepared. */
  constructor(
    options: StoreOptions,
    opened: { identity: Buffer; segments: Segment[]; file: DiskFile; admissions: Admissions },
  ) {
    this.identity = opened.identity
    this.#directory = options.directory
    this.#disk = options.disk ?? nodeDisk
    this.#segmentBytes = options.segmentBytes ?? segmentBytesDefault
    const retainBytes = options.retainBytes ?? retainBytesDefault
    this.#retainMs = options.retainMs
    this.#limits = { retainBytes, capBytes: effectiveCapBytes(options.capBytes, retainBytes) }
    this.#nowMs = options.nowMs ?? (() => performance.now())
    this.#log = options.log ?? (() => {})
    this.#onFatal = options.onFatal ?? (() => {})
    this.#isCopy = options.copiedBehind !== undefined
    this.#reporters = new Reporters(this.#nowMs(), options.isWitness)
    this.#ring = new RecordRing(options.ringBytes ?? ringBytesDefault)
    this.#segments = opened.segments
    this.#admissions = opened.admissions
    this.#file = opened.file
    this.#durable = this.#active.last
    for (const [node, { incarnation, number }] of opened.admissions.snapshot()) {
      this.#nodes.set(node, { incarnation, number })
    }
    this.#spare = new SpareSegment(this.#disk, this.#directory, this.#segmentBytes)
    const durable = (): number => this.#durable
    this.#source = { disk: this.#disk, ring: this.#ring, segments: this.#segments, durable }
  }

  get #active(): Segment {
    const segment = this.#segments.at(-1)
    assert(segment !== undefined, 'a store always has a segment')
    return segment
  }

  /** Queues an append; `done` is called once, never before this returns. `payload` must not change until then. */
  append(id: AppendId, payload: Uint8Array, done: (outcome: AppendOutcome) => void): void {
    this.#requests.push({ id, payload, done })
    this.#schedule()
  }

  /** Returns how an append with this id would be classified now. */
  classify(id: AppendId): AdmissionResult {
    return this.#admissions.classify(id)
  }

  /**
   * Flushes written entries to disk; for use if the store is a copy.
   * @throws AllwriteError unavailable if this or any earlier write or sync has failed
   */
  sync(): Promise<void> {
    const done = this.#synced.then(async () => {
      if (this.#fatal === undefined) await this.#file.datasync().catch((error: unknown) => this.#fail(error))
      if (this.#fatal !== undefined) throw this.#fatal
    })
    this.#synced = done.catch(() => {})
    return done
  }

  /** The last durable position. */
  get last(): number {
    return this.#durable
  }

  /**
   * Starts a segment with another identity of the same lineage. The store must be idle, and must be closed afterwards.
   */
  async changeIdentity(identity: Buffer): Promise<void> {
    assert(haveSameLineage(identity, this.identity), 'a journal keeps its lineage')
    const before = this.#active
    this.#file.truncateNow(before.end)
    this.#file.datasyncNow()
    // An empty segment has the same file name as the new one, which replaces it.
    const isEmpty = before.last < before.first
    const previousFirst = isEmpty ? (await readHeader(this.#file, before.path)).header.previousFirst : before.first
    const file = await this.#spare.take()
    const start = { identity, first: this.#durable + 1, previousFirst, admissions: this.#admissions }
    startSegment(this.#disk, this.#directory, file, start)
    file.close()
  }

  /** Returns the current durable extent of the journal. */
  tail(): JournalTail {
    const first = this.#segments[0]?.first ?? 1
    return { first: asPosition(first), last: asPosition(this.#durable), nodes: new Map(this.#nodes) }
  }

  askTail(answer: (tail: JournalTail) => void): void {
    answer(this.tail())
  }

  /** Implements `Journal.report`. */
  report(node: NodeId, safe: Position): void {
    this.#reporters.report(node, safe, this.#nowMs())
    if (this.#nowMs() - this.#trimmedMs >= trimIntervalMs) this.trim()
  }

  /** Opens a cursor at `position`. The caller must close it. */
  cursor(position: number): Cursor {
    return new Cursor(this.#source, position)
  }

  /** Returns the segment header from which a copy of the newest entries starts. */
  async header(): Promise<Buffer> {
    // The nodes here also report the chunks of open large transactions as needed, and so will the nodes of the copy.
    const reported = this.#reporters.lowWaterMark(this.#nowMs()) || Infinity
    const bytes = await headerBefore(
      this.#disk,
      this.#segments,
      Math.min(this.#durable - copiedPositions, reported + 1),
    )
    const header = decodeHeader(bytes)?.header
    // A segment from before a failover has an earlier identity.
    return header === undefined ? bytes : encodeHeader({ ...header, identity: this.identity })
  }

  /**
   * Calls `listener` whenever more entries become durable, and when the store fails or closes. Returns a function that
   * removes the listener.
   */
  onChange(listener: () => void): () => void {
    this.#listeners.add(listener)
    return () => void this.#listeners.delete(listener)
  }

  /** The reason the store no longer accepts appends, or undefined while it does. */
  get ended(): AllwriteError | undefined {
    return this.#fatal ?? (this.#closing ? new AllwriteError('unavailable', 'the journal is shutting down') : undefined)
  }

  #schedule(): void {
    if (this.#busy || this.#scheduled) return
    this.#scheduled = true
    // Run after the poll phase, when all readable sockets have been read, so that their appends share one write.
    setImmediate(() => {
      this.#scheduled = false
      this.#flush()
    })
  }

  #flush(): void {
    if (this.#busy) return
    if (this.ended !== undefined) return this.#refuseAll(this.ended)
    if (this.#requests.length === 0) return
    this.#busy = true
    if (!this.#takesNext()) {
      void this.#takeSpare()
        .then((file) => file && this.#roll(file))
        .then(
          () => this.#release(),
          (error: unknown) => this.#fail(error),
        )
      return
    }
    const group = this.#admit()
    if (group.ids.length === 0) return this.#publish(group)
    try {
      this.#file.writeNow(group.bytes, this.#active.end)
    } catch (error) {
      return this.#fail(error, group)
    }
    if (this.#isCopy) return this.#publish(group)
    const startMs = this.#nowMs()
    const synced = (): void => {
      // Keep a moving average over about eight syncs, to damp the effect of a single slow one.
      this.#syncMsMean += (Math.min(this.#nowMs() - startMs, 10) - this.#syncMsMean) / 8
      this.#publish(group)
    }
    if (this.#syncMsMean >= blockingSyncMsMax) {
      void this.#file.datasync().then(synced, (error: unknown) => this.#fail(error, group))
      return
    }
    try {
      this.#file.datasyncNow()
    } catch (error) {
      return this.#fail(error, group)
    }
    synced()
  }

  /** Returns whether the first queued request fits in the active segment. An empty segment accepts any size. */
  #takesNext(): boolean {
    const request = this.#requests[0]
    return request === undefined || fitsSegment(this.#active, this.#segmentBytes, recordBytes(request), 0)
  }

  /** Dequeues the next group and fails the requests that were rejected. */
  #admit(): Group {
    const { group, taken, refusals } = admitGroup(this.#requests, {
      admissions: this.#admissions,
      segment: this.#active,
      segmentBytes: this.#segmentBytes,
      first: this.#durable + 1,
    })
    this.#requests = taken === this.#requests.length ? [] : this.#requests.slice(taken)
    for (const { request, error } of refusals) request.done({ ok: false, error })
    return group
  }

  /** Makes a durable group visible to readers and acknowledges its appends. */
  #publish(group: Group): void {
    const segment = this.#active
    if (group.ids.length > 0) {
      const run: RecordRun = { first: group.first, last: group.first + group.ids.length - 1, bytes: group.bytes }
      segment.end += group.bytes.length
      segment.last = run.last
      this.#durable = run.last
      for (const { node, incarnation, number } of group.ids) this.#nodes.set(node, { incarnation, number })
      this.#ring.push(run)
    }
    for (const { request, position } of group.answers) {
      assert(position <= this.#durable, 'an append is acknowledged only after it is durable')
      request.done({ ok: true, position })
    }
    if (group.ids.length > 0) this.#notify()
    if (segment.end - segment.headerBytes > this.#segmentBytes * spareShare) this.#spare.prepare()
    this.#release()
  }

  #release(): void {
    this.#busy = false
    if (this.#requests.length > 0) this.#schedule()
    else this.#idle?.()
  }

  #notify(): void {
    for (const listener of this.#listeners) listener()
  }

  /** Returns the next segment's file. If there is no space for it, rejects the queued appends and returns undefined. */
  async #takeSpare(): Promise<DiskFile | undefined> {
    try {
      if (this.#full !== undefined && this.#nowMs() - this.#full.sinceMs < fullRetryMs) throw this.#full.error
      return await this.#spare.take()
    } catch (error) {
      if (!isFull(error)) throw error
      this.#rejectAsFull(error)
      return undefined
    }
  }

  /** Makes the next segment the active one. Any failure is fatal, also ENOSPC, which a sync reports on thin storage. */
  async #roll(file: DiskFile): Promise<void> {
    if (this.#isCopy) await this.sync()
    const before = this.#active
    const segment = startSegment(this.#disk, this.#directory, file, {
      identity: this.identity,
      first: this.#durable + 1,
      previousFirst: before.first,
      admissions: this.#admissions,
    })
    this.#segments.push(segment)
    // Drop the old segment's unused preallocated space. The truncation does not need a sync.
    const sealed = this.#file
    sealed.truncateNow(before.end)
    before.writtenMs = sealed.writtenMs()
    this.#file = file
    if (this.#isCopy) void this.#synced.then(() => sealed.close())
    else sealed.close()
    this.#full = undefined
    this.trim()
  }

  #rejectAsFull(error: unknown): void {
    if (error !== this.#full?.error) {
      this.#log('error', 'journal: no space left for the next segment: appends are rejected until space is freed')
      this.#full = { sinceMs: this.#nowMs(), error }
      this.trim()
    }
    const requests = this.#requests
    this.#requests = []
    const full = new AllwriteError('journal_full', 'no space left for another journal entry', {
      hint: `Free space on the file system of ${this.#directory}.`,
      cause: error,
    })
    for (const { id, done } of requests) {
      const result = this.#admissions.classify(id)
      // No write is in flight, so every admitted append is stored. A repeat needs no space and must not be reported as
      // rejected.
      if (result.kind === 'repeat') done({ ok: true, position: result.position })
      else done({ ok: false, error: result.kind === 'new' ? full : result.error })
    }
  }

  /** Deletes the segments that the retention policy no longer requires. */
  trim(): void {
    this.#trimmedMs = this.#nowMs()
    const floor = this.#reporters.lowWaterMark(this.#nowMs())
    const sizes = this.#segments.map(({ last, end, writtenMs }) => ({ last, bytes: end, writtenMs }))
    // Use the wall clock, as file modification times do. This does not need to be precise.
    const keptSinceMs = this.#retainMs === undefined ? Infinity : Date.now() - this.#retainMs
    const plan = planTrim(sizes, floor, { ...this.#limits, keptSinceMs })
    if (plan.needed > 0) {
      const message = `journal: size exceeds the cap of ${this.#limits.capBytes} bytes: deleting ${plan.needed} segments after position ${floor}`
      this.#log('warn', `${message} although nodes may need them; those nodes must be rebuilt`)
    }
    for (let count = 0; count < plan.segments; count++) {
      const segment = this.#segments[0]!
      try {
        this.#disk.unlink(segment.path)
      } catch (error) {
        if (errnoOf(error) !== 'ENOENT') {
          this.#log('warn', `journal: could not delete ${segment.path}: ${String(error)}`)
          return
        }
      }
      this.#segments.shift()
    }
  }

  #fail(thrown: unknown, group?: Group): void {
    if (this.#fatal !== undefined) return
    const message = 'could not write or sync the journal; its state on disk is unknown'
    this.#fatal = new AllwriteError('unavailable', message, { cause: thrown })
    this.#busy = false
    this.#log('error', `journal: ${message}: ${String(thrown)}`)
    // `unavailable` leaves the outcome open, because recovery may find the in-flight group on disk. The server does not
    // forward this error to clients.
    for (const { request } of group?.answers ?? []) request.done({ ok: false, error: this.#fatal })
    this.#refuseAll(this.#fatal)
    this.#notify()
    this.#onFatal(this.#fatal)
  }

  #refuseAll(error: AllwriteError): void {
    const requests = this.#requests
    this.#requests = []
    for (const { done } of requests) done({ ok: false, error })
    this.#idle?.()
  }

  /** Waits for queued appends to become durable, then closes the files. */
  async [Symbol.asyncDispose](): Promise<void> {
    if (this.#closing) return
    while (this.#fatal === undefined && (this.#busy || this.#requests.length > 0)) {
      await new Promise<void>((resolve) => (this.#idle = resolve))
    }
    this.#closing = true
    this.#notify()
    await this.#spare.close()
    try {
      if (this.#isCopy) await this.sync()
    } finally {
      this.#file.close()
    }
  }
}

/**
 * Opens or creates the store in a directory. The caller must hold the directory's lock (`lock.ts`).
 * @throws AllwriteError journal_corrupt | journal_full
 */
export const openStore = async (options: StoreOptions): Promise<Store> => {
  const { directory, disk = nodeDisk, segmentBytes = segmentBytesDefault, log = () => {} } = options
  disk.makeDirectory(directory)
  if (disk.list(directory).includes(spareName)) disk.unlink(join(directory, spareName))
  try {
    const recovered = await recover(disk, directory, log, options.copiedBehind)
    if (recovered !== undefined) {
      const active = recovered.segments.at(-1)
      assert(active !== undefined, 'a recovered store has a segment')
      await fillZeros(recovered.file, Math.max(recovered.file.size(), active.end), segmentBytes)
      return new Store(options, recovered)
    }
    disk.syncDirectory(dirname(directory))
    const file = await new SpareSegment(disk, directory, segmentBytes).take()
    const {
      beginning: { identity, first, admissions } = {
        identity: randomBytes(identityBytes),
        first: 1,
        admissions: new Admissions(),
      },
    } = options
    const segment = startSegment(disk, directory, file, { identity, first, previousFirst: 0, admissions })
    return new Store(options, { identity, segments: [segment], file, admissions })
  } catch (error) {
    if (isFull(error)) throw new AllwriteError('journal_full', 'no space left for the journal', { cause: error })
    throw AllwriteError.from(error)
  }
}

/**
 * Closes a store, deletes its segments and opens a new store at `options.beginning`. Segments are deleted newest first,
 * so a crash leaves a prefix of the old journal.
 */
export const recreateStore = async (
  store: Store,
  options: StoreOptions & { readonly beginning: InitialStoreState },
): Promise<Store> => {
  const { directory, disk = nodeDisk } = options
  await store[Symbol.asyncDispose]()
  for (const path of listSegments(disk, directory).toReversed()) disk.unlink(path)
  return openStore(options)
}
