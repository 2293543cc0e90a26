/**
 * The commit order on this node: sends local transactions to the journal and applies the journal to the local
 * databases. Other components use it to wait for a position, send an advisory message or watch a key. The node supplies the
 * journal and its databases.
 *
 * Lifecycle
 * 1. The order is created at the position that the server has applied. Databases and sessions are then opened on top of
 *    it.
 * 2. `startCertifying` fences the node's older agents, then certifies and queues every entry.
 * 3. `execute` executes the queue in position order.
 * 4. `signal` aborts, and then the caller calls `close`.
 *
 * Failure: an error from the journal or from a database stops the agent (`onFatal`).
 *
 * @module
 */
import { windowDefault } from '../../core/certifier.ts'
import { databaseOf, decodeEntry } from '../../core/entry.ts'
import { AllwriteError, assert } from '../../core/errors.ts'
import { nodeName, position as toPosition, type Incarnation, type NodeId, type Position } from '../../core/ids.ts'
import type { ChunkedChanges, Entry } from '../../core/writeset.ts'
import type { Journal } from '../../journal/contract.ts'
import type { ReadChunks } from '../apply/batch.ts'
import { heartbeatBatch } from '../apply/heartbeat.ts'
import type { XidLineage } from '../recovery/lineage.ts'
import type { NodeNumbers } from '../util/shared-state.ts'
import type { Participant } from '../contract.ts'
import { createChunkTracker, readChunksOf } from './chunk-tracker.ts'
import { createExecutor, type Executor, type ExecutorOptions } from './executor.ts'
import { createGroupBuilder, type GroupBuilder, type GroupBuilderOptions } from './group-builder.ts'
import { runCertificationLoop, seedCertifier, type CertifiedEntry } from './certification-loop.ts'
import { createKeyWatch, type KeyWatch } from './key-changes.ts'
import { createOrderTracker, type OrderTracker } from './order-tracker.ts'
import { createLocalRecords, type LocalRecords, type LocalRecordsOptions } from './local-records.ts'
import { OwnDdl } from './own-ddl.ts'
import { recallEntries } from './recall.ts'
import { createUploads, type UploadsOptions } from './uploads.ts'
import { RemoteCommands } from './remote-commands.ts'
import { createSubmissions, type Submissions, type SubmissionsOptions } from './submissions.ts'
import { openCertificationLog, type StoredResults } from '../recovery/certification-log.ts'

/**
 * The maximum time in ms that a transaction waits for a concurrent schema change to finish applying. Reloading the
 * catalog takes about 20 ms.
 */
const schemaSettledMsMax = 500

export interface OrderOptions
  extends
    Pick<ExecutorOptions, 'targetOf' | 'onBusy' | 'diagnosticApply'>,
    Pick<LocalRecordsOptions, 'committed'>,
    Pick<UploadsOptions, 'space' | 'mayKeepAlive' | 'whenOthersRead'>,
    Pick<GroupBuilderOptions, 'afterTurn' | 'pacer' | 'commitMs'> {
  readonly node: NodeId
  readonly incarnation: Incarnation
  readonly journal: Journal
  /** The position that the server has applied. */
  readonly start: Position
  /** The first position that the journal still stores. */
  readonly first: Position
  /** The file that stores the certification results needed after a restart (certification-log.ts). */
  readonly certificationLogPath: string
  /** Whether those results must survive a machine crash. */
  readonly durable: boolean
  /**
   * Returns a position from which all certification results are retained, even if a restart does not need them
   * (features/backtrack). If it is absent or returns undefined, no extra results are retained.
   */
  readonly keepResultsFrom?: () => Position | undefined
  /** Receives the positions for the session threads. */
  readonly numbers?: NodeNumbers
  readonly onFatal: (error: Error) => void
  readonly signal: AbortSignal
}

export interface Order
  extends
    Pick<OrderTracker, 'applied' | 'whenApplied'>,
    Pick<Executor, 'committing' | 'applying' | 'queued' | 'unappliedBytes' | 'heartbeat'>,
    Pick<Executor, 'pause' | 'labelOf' | 'setLabeller'> {
  /** The position of the last entry read from the journal. */
  readonly read: Position
  /** The fences recorded in this node's verdict log. */
  readonly fences: StoredResults['fences']
  /** Returns the indexes of the entry's aborted records, provided that its results are still retained. */
  readonly abortedAt: (position: Position) => readonly number[]
  readonly ownDdl: Pick<OwnDdl, 'applied'>
  readonly remoteCommands: Pick<RemoteCommands, 'describe'>
  /** Watches certification keys for changes. */
  readonly keys: Pick<KeyWatch, 'of' | 'forget'>
  /**
   * Sends an advisory message to all agents, in journal order. It does not affect certification. Fails if the journal
   * is full.
   */
  readonly appendAdvisory: GroupBuilder['appendAdvisory']
  /**
   * Calls `see` for each entry certified from now on, in order and before the entry is executed. Returns a function
   * that unsubscribes.
   */
  watch(see: (certified: CertifiedEntry) => void): () => void
  /** Creates the submission path to the journal for one database's transactions. */
  openSubmissions(
    options: Omit<
      SubmissionsOptions,
      | 'groups'
      | 'applied'
      | 'schemaSettled'
      | 'certifier'
      | 'recallEntries'
      | 'uploads'
      | 'everyone'
      | 'ownDdl'
      | 'remoteCommands'
      | 'node'
      | 'follow'
    >,
  ): Submissions
  /** Reads a large record's chunks back from the journal. */
  readonly readChunks: ReadChunks
  /** Reads a large transaction's chunks before its record is in the journal. */
  readChunksOf(
    origin: { readonly node: NodeId; readonly incarnation: Incarnation },
    changes: ChunkedChanges,
  ): AsyncIterable<Uint8Array>
  /**
   * Returns the position up to which the journal may be trimmed. It excludes the certification window, the chunks of records
   * that may follow, and the entries against which open transactions must be certified.
   * @param restartsAt the position from which a restart would continue
   */
  trimmableUpTo(restartsAt: Position): Position
  /** Reports that an apply worker has committed up to a position. */
  readonly workerApplied: Executor['applied']
  /**
   * Starts reading and certifying the journal. Resolves to the position of this agent's fence; no earlier entry is from
   * this agent.
   */
  startCertifying(lineage: XidLineage): Promise<Position>
  execute(): void
  close(): void
}

export const createOrder = (options: OrderOptions): Order => {
  const { node, incarnation, journal, start, signal, onFatal, numbers } = options
  const publishApplied = (applied: Position): void => {
    numbers?.raise('visible', applied)
    numbers?.set('applied', applied)
  }
  publishApplied(start)
  numbers?.set('committing', start)
  const tracker = createOrderTracker(start, publishApplied)
  const certificationLog = openCertificationLog(
    options.certificationLogPath,
    () =>
      toPosition(Math.max(0, Math.min(tracker.applied - 2 * windowDefault, options.keepResultsFrom?.() ?? Infinity))),
    options.durable,
  )
  /** The participants of all databases. */
  const participants = new Set<Participant>()
  const remoteCommands = new RemoteCommands((position) => tracker.whenApplied(position))
  const openSince = (): Position[] => [...participants].flatMap((participant) => participant.openSince ?? [])
  const certifier = seedCertifier({
    applied: start,
    first: options.first,
    certificationLog,
    open: openSince,
    isOwn: (entry) => entry.node === node && entry.incarnation === incarnation,
    track: (at, entry, record) => remoteCommands.track(at, databaseOf(entry), record),
  })
  const groups = createGroupBuilder({ ...options, signal, onFatal })
  const chunks = createChunkTracker()
  const uploads = createUploads({ ...options, appendChunk: groups.chunk })
  const abortedAt: Order['abortedAt'] = (position) => certificationLog.remembered.aborted.get(position) ?? []
  const keys = createKeyWatch()
  const ownDdl = new OwnDdl()
  const watchers = new Set<(certified: CertifiedEntry) => void>()
  let read = toPosition(0)
  /** Set by `startCertifying`. That is early enough, because it is used only for entries read from the journal. */
  let here: LocalRecords

  const chunksOf: Order['readChunksOf'] = (origin, changes) =>
    readChunksOf(journal, origin, changes, ({ id, payload }) => decodeEntry(id, payload.slice()), signal)

  const readChunks: ReadChunks = (record) => {
    const origin = here.originOf(record)
    assert(
      origin !== undefined && record.changes.kind === 'chunked',
      'a large record is certified before its chunks are read',
    )
    return chunksOf(origin, record.changes)
  }

  const executor = createExecutor({
    tracker,
    targetOf: options.targetOf,
    readChunks,
    committedBefore: (record) => here.committedBefore(record),
    isOwnNode: ({ entry }) => here.isOurs(entry),
    heartbeatBatch: (position) => heartbeatBatch(node, position),
    onBusy: options.onBusy,
    onSending(position, isLocal) {
      numbers?.raise('visible', position)
      if (isLocal) numbers?.set('committing', position)
    },
    diagnosticApply: options.diagnosticApply,
  })

  const seeEntry = (at: Position, entry: Entry): void => {
    read = at
    chunks.see(at, entry)
    if (entry.kind === 'fence' && entry.node === node && entry.incarnation > incarnation) {
      throw new AllwriteError('unavailable', `another agent runs as node ${nodeName(node)}`, {
        detail: `Its incarnation ${entry.incarnation} fenced this one, ${incarnation}, at position ${at}.`,
      })
    }
    here.see(entry)
  }

  const failOnError = (work: Promise<void>): void => {
    work.catch((error: unknown) => {
      if (!signal.aborted) onFatal(error as Error)
    })
  }

  return {
    get applied() {
      return tracker.applied
    },
    whenApplied: (position, until) => tracker.whenApplied(position, until),
    get committing() {
      return executor.committing
    },
    get applying() {
      return executor.applying
    },
    get queued() {
      return executor.queued
    },
    get unappliedBytes() {
      return executor.unappliedBytes
    },
    get read() {
      return read
    },
    fences: certificationLog.remembered.fences,
    abortedAt,
    keys,
    ownDdl,
    remoteCommands,
    appendAdvisory: (bytes) => groups.appendAdvisory(bytes),
    watch(see) {
      watchers.add(see)
      return () => void watchers.delete(see)
    },
    openSubmissions: (database) =>
      createSubmissions({
        ...database,
        groups,
        node,
        ownDdl,
        remoteCommands,
        everyone: participants,
        follow(see) {
          watchers.add(see)
          return { after: toPosition(Math.max(read, start)), stop: () => void watchers.delete(see) }
        },
        certifier,
        recallEntries: (recalled) => recallEntries({ journal, abortedAt, signal }, recalled, certifier.position),
        uploads,
        applied: () => tracker.applied,
        schemaSettled: () =>
          tracker
            .whenApplied(toPosition(tracker.applied + 1), AbortSignal.timeout(schemaSettledMsMax))
            .catch(() => undefined),
      }),
    readChunks,
    readChunksOf: chunksOf,
    trimmableUpTo(restartsAt) {
      // The open large transactions are not known before the window has been read.
      const oldestChunk = read < start ? 1 : (chunks.oldest(restartsAt) ?? Infinity)
      return toPosition(Math.max(0, Math.min(restartsAt - windowDefault, oldestChunk - 1, ...openSince())))
    },
    workerApplied: (position) => executor.applied(position),
    heartbeat: () => executor.heartbeat(),
    pause: executor.pause,
    labelOf: executor.labelOf,
    setLabeller: executor.setLabeller,
    startCertifying(lineage) {
      here = createLocalRecords({ node, incarnation, lineage, committed: options.committed })
      const fenced = groups.fence()
      failOnError(
        runCertificationLoop({
          journal,
          node,
          incarnation,
          applied: start,
          certifier,
          certificationLog,
          groups,
          push(certified) {
            keys.see(certified)
            uploads.see(certified.position, certified.byteLength)
            // A record with DDL is alone in its group.
            const own = certified.committed.length > 0 ? certified.own?.[0] : undefined
            if (own?.record.schemaChange === true) ownDdl.add(certified.position, own.footprint)
            else if (own !== undefined)
              for (const { footprint } of certified.own ?? [])
                if (footprint) ownDdl.addRows(certified.position, footprint)
            for (const watcher of watchers) watcher(certified)
            return executor.push(certified)
          },
          onEntry: seeEntry,
          signal,
        }),
      )
      return fenced
    },
    execute: () => failOnError(executor.run()),
    close() {
      executor.close()
      certificationLog.close()
    },
  }
}
