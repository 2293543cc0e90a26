/**
 * Executes certified entries strictly in journal order (docs/design/README.md, Life of a write transaction, step 6).
 * - Local group: sends COMMIT to all of its waiting backends concurrently. Later entries wait until these commits
 *   finish.
 * - Remote groups: consecutive groups are merged into one apply-worker transaction, and several such transactions may
 *   be in flight. Each contains at most one record with notifications, because PostgreSQL deduplicates identical
 *   notifications within a transaction (ADR 20).
 * - Several databases: each has its own apply worker. A worker gets no work while another has work in flight, so the
 *   highest position that any worker has committed is the node's position (ADR 30).
 * - Remote rows that the worker must not apply: merged in the same way, together with the rows that follow them, and
 *   applied through SQL once all earlier entries are applied.
 * - A large transaction that was applied speculatively: committed once all earlier entries are applied (ADR 56).
 * - A schema change: applied alone, through SQL, once all earlier entries are applied.
 * - A record from an older incarnation of this node: applied only if `pg_xact_status` shows that it did not commit
 *   here.
 * - A local record whose transaction was lost: applied like a remote record, at its position (RULES 2).
 * - An entry with a pause: executed once all earlier entries are applied and the pause has ended.
 *
 * @module
 */
import { databaseOf } from '../../core/entry.ts'
import { firstDatabase, type DatabaseId, type Position } from '../../core/ids.ts'
import { assert } from '../../core/errors.ts'
import type { WritesetRecord } from '../../core/writeset.ts'
import { createBatch, type LabelOf, type ReadChunks } from '../apply/batch.ts'
import type { ApplyBatch, Publisher } from '../apply/publisher.ts'
import type { CertifiedEntry } from './certification-loop.ts'
import type { OrderTracker } from './order-tracker.ts'
import type { Pending } from './pending.ts'

/**
 * The journal reader pauses when the queue of certified entries reaches either limit. This bounds memory if apply is
 * slower than the journal.
 */
const queueBytesMax = 32 * 1024 * 1024
const queueEntriesMax = 8_192
/** The maximum number of apply transactions in flight: one being applied and one waiting in the worker's socket. */
const batchesMax = 2
/** The size limits of a merged apply transaction, which holds all its locks until it commits. */
const batchPositionsMax = 256
const batchBytesMax = 512 * 1024

/** The operations that apply entries to one database on this node. */
export interface ApplyTarget {
  readonly publisher: Pick<Publisher, 'send' | 'idle' | 'applied' | 'outstanding' | 'forgetRelations'>
  /**
   * Returns whether the apply worker cannot apply this record's rows. Such rows are applied through SQL, like schema
   * changes.
   */
  readonly requiresSqlApply: (record: WritesetRecord) => boolean
  /** Returns whether the record must be applied in its own transaction, for which its locks are already held. */
  readonly needsOwnTransaction: (record: WritesetRecord) => boolean
  /** Commits a record whose rows were applied speculatively. Resolves to false if they still have to be applied. */
  readonly commitPrepared: (position: Position, record: WritesetRecord) => Promise<boolean>
  /** Applies the records through SQL, in one transaction. */
  readonly applyBySql: (position: Position, records: readonly WritesetRecord[]) => Promise<void>
  /** Called just before local backends commit these records, which contain schema changes. */
  readonly onSchemaChanging: (records: readonly WritesetRecord[], backendPids: readonly number[]) => Promise<void>
  /**
   * Called after a schema change has committed locally. It must reload the catalogs; execution waits until it resolves.
   */
  readonly onSchemaChange: () => Promise<void>
}

/**
 * Slower ways of applying, with which a restore locates a record that cannot be applied (backup/replay).
 * - `sql`: never uses the apply worker, which skips a change to a missing row where SQL fails.
 * - `sql_unmerged`: also applies each entry in its own transaction, so that a failure names the exact position.
 */
export type DiagnosticApply = 'sql' | 'sql_unmerged'

/** Labels the records in this server's WAL, so that a change stream can identify them (features/slots). */
export interface Labeller {
  /** Receives an entry before anything of it is sent to the server. @param records its committed records that have changes */
  see(certified: CertifiedEntry, records: readonly WritesetRecord[]): void
  readonly labelOf: LabelOf
  /** Writes the labels of a local group. Its backends commit afterwards. */
  announce(certified: CertifiedEntry): Promise<unknown> | undefined
}

export interface ExecutorOptions {
  readonly diagnosticApply?: DiagnosticApply | undefined
  readonly tracker: OrderTracker
  /**
   * Returns the target for a database. The database always exists, because a write ordered after its DROP fails
   * certification.
   */
  readonly targetOf: (database: DatabaseId) => ApplyTarget
  readonly readChunks: ReadChunks
  /** Returns whether this transaction from an older incarnation committed on this server. */
  readonly committedBefore: (record: WritesetRecord) => Promise<boolean>
  readonly isOwnNode: (certified: CertifiedEntry) => boolean
  /** Returns a batch that only advances the replication origin of the first database's worker. */
  readonly heartbeatBatch: (position: Position) => ApplyBatch
  /** Called when apply work starts and stops. In between, the node checks for transactions that block it. */
  readonly onBusy: (busy: boolean) => void
  /** Called before the server is sent a position's local COMMITs, or its remote rows. */
  readonly onSending?: (position: Position, isLocal: boolean) => void
}

export interface Executor {
  push(certified: CertifiedEntry): Promise<void> | void
  /** Reports that an apply worker has committed up to `position`. */
  applied(position: Position): void
  /** Executes queued entries until the executor is closed. */
  run(): Promise<void>
  /**
   * Schedules a heartbeat, which advances the worker's replication origin to the applied position even if only local
   * groups have committed (RULES 10).
   */
  heartbeat(): void
  /**
   * Runs `work` between two entries, when all earlier ones are applied, and executes nothing until it has settled. `work`
   * must not wait long for a lock.
   * @param before the position of the later entry, which must not have been pushed yet. By default, it is the next one.
   */
  readonly pause: <Result>(work: () => Promise<Result>, before?: Position) => Promise<Result>
  readonly labelOf: LabelOf
  readonly setLabeller: (labeller: Labeller | undefined) => void
  close(): void
  readonly queued: number
  /** The total size of the entries that have been read but not yet applied. */
  readonly unappliedBytes: number
  /** The position of the newest local group whose COMMITs have been sent. */
  readonly committing: Position
  /** The entries currently being applied. The first one may be waiting for a lock. */
  readonly applying: readonly CertifiedEntry[]
}

export const createExecutor = (options: ExecutorOptions): Executor => {
  const { tracker } = options
  /** The only target whose worker may have batches in flight. Set when `run` starts. */
  let current: ApplyTarget
  const queue: CertifiedEntry[] = []
  const pauses: { readonly before: Position | undefined; readonly run: () => Promise<void> }[] = []
  let labeller: Labeller | undefined
  const labelOf: LabelOf = (record) => labeller?.labelOf(record)
  let queuedBytes = 0
  let wake: PromiseWithResolvers<void> | undefined
  let queueSpace: PromiseWithResolvers<void> | undefined
  let closed = false
  let applying: CertifiedEntry[] = []
  let heartbeatDue = false
  let committing = tracker.applied

  const signal = (): void => {
    wake?.resolve()
    wake = undefined
  }

  const sleep = (): Promise<void> => {
    wake ??= Promise.withResolvers()
    return wake.promise
  }

  const shift = (): CertifiedEntry => {
    const certified = queue.shift()
    assert(certified !== undefined, 'the queue is not empty when an entry is removed')
    queuedBytes -= certified.byteLength
    labeller?.see(certified, changesOf(recordsOf(certified)))
    if (queueSpace !== undefined && queuedBytes < queueBytesMax / 2 && queue.length < queueEntriesMax / 2) {
      queueSpace.resolve()
      queueSpace = undefined
    }
    return certified
  }

  const recordsOf = (certified: CertifiedEntry): WritesetRecord[] => {
    const { entry } = certified
    if (entry.kind !== 'group') return []
    return certified.committed.map((i) => entry.records[i] as WritesetRecord)
  }

  /** Drops records without changes, which are in the journal only so that their locks are certified (ADR 13). */
  const changesOf = (records: readonly WritesetRecord[]): WritesetRecord[] =>
    records.filter(({ changes }) => changes.kind === 'chunked' || changes.bytes.length > 0)

  const positionsMax = options.diagnosticApply === 'sql_unmerged' ? 1 : batchPositionsMax
  const needsSql = (record: WritesetRecord, target: ApplyTarget): boolean =>
    target.requiresSqlApply(record) || (options.diagnosticApply !== undefined && changesOf([record]).length > 0)

  const send = (batch: ApplyBatch): void => {
    options.onBusy(true)
    current.publisher.send(batch)
  }

  const drain = async (): Promise<void> => {
    await current.publisher.idle()
  }

  /** Makes this database the current target, after waiting for the previous target's batches to finish. */
  const enter = async (database: DatabaseId): Promise<void> => {
    const target = options.targetOf(database)
    if (target === current) return
    await drain()
    current = target
  }

  const isBarrier = (record: WritesetRecord, target: ApplyTarget): boolean =>
    record.schemaChange || target.needsOwnTransaction(record)

  const commitPrepared = async (position: Position, records: readonly WritesetRecord[]): Promise<boolean> => {
    const [record] = records
    if (record === undefined || records.length > 1 || !current.needsOwnTransaction(record)) return false
    options.onBusy(true)
    try {
      return await current.commitPrepared(position, record)
    } finally {
      options.onBusy(false)
    }
  }

  const applyNow = async ({ position, entry }: CertifiedEntry, records: readonly WritesetRecord[]): Promise<void> => {
    await enter(databaseOf(entry))
    await drain()
    const changesSchema = records.some((record) => record.schemaChange)
    if (await commitPrepared(position, records)) return changesSchema ? schemaChanged() : undefined
    if (records.some((record) => isBarrier(record, current) || needsSql(record, current))) {
      options.onBusy(true)
      try {
        await current.applyBySql(position, records)
      } finally {
        options.onBusy(false)
      }
      if (changesSchema) await schemaChanged()
    } else {
      send(createBatch(position, records, options.readChunks, labelOf))
      await drain()
    }
  }

  const schemaChanged = async (): Promise<void> => {
    const { publisher, onSchemaChange } = current
    publisher.forgetRelations()
    // The change may have dropped the current database, so switch to the first database, which always exists.
    current = options.targetOf(firstDatabase)
    await onSchemaChange()
  }

  /**
   * Executes a group from this incarnation. Its transactions commit concurrently, and any that were lost locally are
   * applied from the journal.
   */
  const executeOwn = async (certified: CertifiedEntry, own: readonly Pending[]): Promise<void> => {
    await drain()
    const announcing = labeller?.announce(certified)
    if (announcing !== undefined) await announcing
    const pendings = certified.committed.map((i) => own[i] as Pending)
    committing = certified.position
    options.onSending?.(committing, true)
    const changing = pendings.filter(({ record }) => record.schemaChange)
    if (changing.length > 0) {
      const pids = changing.map(({ participant }) => participant.backendPid)
      await options.targetOf(databaseOf(certified.entry)).onSchemaChanging(
        changing.map(({ record }) => record),
        pids,
      )
    }
    const results = await Promise.all(pendings.map((pending) => pending.participant.commit()))
    const lost = changesOf(recordsOf(certified).filter((_, i) => results[i] === false))
    if (lost.length > 0) {
      // Use the records decoded from the journal, because a large record's chunks are looked up by that object's
      // identity.
      await applyNow(certified, lost)
    } else if (changing.length > 0) {
      await enter(databaseOf(certified.entry))
      await schemaChanged()
    }
    tracker.complete(certified.position)
    for (const [i, pending] of pendings.entries()) {
      pending.outcome.resolve({ kind: 'committed', position: certified.position, local: results[i] === true })
    }
  }

  const executeOlderIncarnation = async (certified: CertifiedEntry): Promise<void> => {
    await drain()
    const missing: WritesetRecord[] = []
    for (const record of changesOf(recordsOf(certified))) {
      if (!(await options.committedBefore(record))) missing.push(record)
    }
    if (missing.length > 0) await applyNow(certified, missing)
    tracker.complete(certified.position)
  }

  /**
   * Returns whether an entry can join a merged transaction: remote rows that are not a barrier, or an entry with
   * nothing to apply (such as a fence, a chunk or a fully aborted group).
   */
  const isMergeable = (certified: CertifiedEntry): boolean => {
    if (certified.committed.length === 0) return true
    if (options.isOwnNode(certified)) return false
    const target = options.targetOf(databaseOf(certified.entry))
    return !recordsOf(certified).some((record) => isBarrier(record, target))
  }

  const isForWorker = (certified: CertifiedEntry): boolean => {
    if (certified.committed.length === 0) return true
    if (!isMergeable(certified)) return false
    const target = options.targetOf(databaseOf(certified.entry))
    return !recordsOf(certified).some((record) => needsSql(record, target))
  }

  const notifies = (certified: CertifiedEntry): boolean =>
    recordsOf(certified).some((record) => record.notifies === true)

  /** Returns the database whose worker applies the entry, or undefined if there is nothing to apply. */
  const destination = (certified: CertifiedEntry): DatabaseId | undefined =>
    certified.committed.length === 0 ? undefined : databaseOf(certified.entry)

  /** Returns the index of the first pause that precedes the next entry, or -1. */
  const findDuePause = (): number =>
    pauses.findIndex(({ before }) => before === undefined || before === queue[0]?.position)

  /** Dequeues the entries that can be applied as one transaction. */
  const takeMerged = (
    fits: (certified: CertifiedEntry) => boolean,
  ): { readonly last: CertifiedEntry | undefined; readonly records: readonly WritesetRecord[] } => {
    const records: WritesetRecord[] = []
    let bytes = 0
    let last: CertifiedEntry | undefined
    let count = 0
    let notified = false
    while (queue[0] !== undefined && fits(queue[0]) && count < positionsMax && bytes < batchBytesMax) {
      if (last !== undefined && findDuePause() >= 0) break
      const to = destination(queue[0])
      if (to !== undefined && options.targetOf(to) !== current) break
      const notifying = notifies(queue[0])
      if (notifying && notified) break
      notified ||= notifying
      last = shift()
      count += 1
      bytes += last.byteLength
      const own = changesOf(recordsOf(last))
      if (own.length > 0) {
        applying.push(last)
        options.onSending?.(last.position, false)
      }
      for (const record of own) records.push(record)
      tracker.issue(last.position, own.length === 0 && records.length === 0)
    }
    return { last, records }
  }

  const executeByWorker = async (): Promise<void> => {
    const database = destination(queue[0] as CertifiedEntry)
    if (database !== undefined) await enter(database)
    while (current.publisher.outstanding >= batchesMax && !closed) await sleep()
    if (closed) return
    const { last, records } = takeMerged(isForWorker)
    if (last !== undefined && records.length > 0) send(createBatch(last.position, records, options.readChunks, labelOf))
  }

  /**
   * Applies the next entries through SQL. Switching between SQL and the worker requires waiting for all earlier work,
   * so the batch also includes following entries that the worker could have applied.
   */
  const executeBySql = async (): Promise<void> => {
    await enter(databaseOf((queue[0] as CertifiedEntry).entry))
    await drain()
    if (closed) return
    options.onBusy(true)
    const { last, records } = takeMerged(isMergeable)
    assert(last !== undefined, 'a step has an entry')
    await current.applyBySql(last.position, records)
    applied(last.position)
  }

  const applied = (position: Position): void => {
    applying = applying.filter((certified) => certified.position > position)
    if (position > tracker.applied) tracker.complete(position)
    if (current.publisher.outstanding === 0) options.onBusy(false)
    signal()
  }

  const sendHeartbeat = (): void => {
    heartbeatDue = false
    // Between steps, every issued position is either complete or in flight to the worker, so the heartbeat cannot
    // overtake anything. Skip it if the worker is already at this position, because the worker would never report it as
    // progress.
    if (current.publisher.outstanding > 0) return
    current = options.targetOf(firstDatabase)
    if (tracker.applied > current.publisher.applied) send(options.heartbeatBatch(tracker.applied))
  }

  const step = async (): Promise<void> => {
    const next = queue[0]
    assert(next !== undefined, 'a step has an entry')
    if (isForWorker(next)) return executeByWorker()
    if (isMergeable(next)) return executeBySql()
    shift()
    tracker.issue(next.position, false)
    if (next.own !== undefined) return executeOwn(next, next.own)
    if (options.isOwnNode(next)) return executeOlderIncarnation(next)
    await applyNow(next, recordsOf(next))
    tracker.complete(next.position)
  }

  return {
    labelOf,
    setLabeller: (next) => void (labeller = next),
    push(certified) {
      queue.push(certified)
      queuedBytes += certified.byteLength
      signal()
      if (queuedBytes < queueBytesMax && queue.length < queueEntriesMax) return undefined
      queueSpace ??= Promise.withResolvers()
      return queueSpace.promise
    },
    applied,
    async run() {
      current = options.targetOf(firstDatabase)
      while (!closed) {
        if (heartbeatDue) sendHeartbeat()
        const due = findDuePause()
        if (due >= 0) await drain().then(pauses.splice(due, 1)[0]?.run)
        else if (queue.length === 0) await sleep()
        else await step()
      }
    },
    heartbeat() {
      heartbeatDue = true
      signal()
    },
    pause: (work, before) =>
      new Promise((resolve, reject) => {
        pauses.push({ before, run: () => work().then(resolve, reject) })
        signal()
      }),
    close() {
      closed = true
      queueSpace?.resolve()
      queueSpace = undefined
      signal()
    },
    get committing() {
      return committing
    },
    get queued() {
      return queue.length
    },
    get unappliedBytes() {
      return applying.reduce((sum, { byteLength }) => sum + byteLength, queuedBytes)
    },
    get applying() {
      return applying
    },
  }
}
