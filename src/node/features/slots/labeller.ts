/**
 * Writes the labels (labels.ts) into this server's WAL, in the databases for which it has a copy of a slot. While it has
 * none, the commit order does not call this module.
 *
 * Failure: if a label cannot be written, the node stops before the record commits.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { databaseOf } from '../../../core/entry.ts'
import type { DatabaseId } from '../../../core/ids.ts'
import type { WritesetRecord } from '../../../core/writeset.ts'
import {
  hiddenMessagePrefix,
  queryOf,
  type CertifiedEntry,
  type DatabaseHost,
  type Labeller,
  type NodeServices,
  type Query,
} from '../../feature-api.ts'
import {
  formatLabel,
  greatest,
  labelRecords,
  labelToken,
  lsnAfter,
  positionBefore,
  withOwnLsns,
  type RecordLabel,
} from './labels.ts'

/** While a client reads, a progress label follows a commit after this many ms. Its flush makes the commit decodable. */
const progressDelayMs = 10

const emitSql = `SELECT allwrite.raw_pg_logical_emit_message(false, '${hiddenMessagePrefix}', $1::text, $2)`

interface Connections {
  /** The commit order waits for this one, so nothing slow may run on it. */
  readonly inOrder: Query
  readonly progress: Query
}

interface OpenDatabase {
  readonly host: DatabaseHost
  connections?: Promise<Connections>
}

export interface LabellerOptions {
  /** Returns true if the entry only changes the table of slots. It gets no LSN, so that an idle consumer has no lag. */
  readonly isBookkeeping: (certified: CertifiedEntry) => boolean
  readonly hasReaders: () => boolean
}

export class CommitLabeller implements Labeller {
  readonly token: string
  readonly #node: NodeServices
  readonly #options: LabellerOptions
  readonly #open = new Map<DatabaseId, OpenDatabase>()
  readonly #labels = new WeakMap<WritesetRecord, RecordLabel>()
  #labelled: ReadonlySet<DatabaseId> = new Set()
  #current = 0n
  #reported = 0n
  #isReporting = false

  constructor(node: NodeServices, options: LabellerOptions) {
    this.#node = node
    this.#options = options
    this.token = labelToken(node.secrets())
  }

  /** All records that this node has labelled commit before this LSN. */
  get current(): bigint {
    return this.#current
  }

  /** Adopts an LSN that a client may know, so that `current` never goes back. */
  raise(lsn: bigint): void {
    this.#current = greatest(this.#current, lsn)
  }

  open(host: DatabaseHost): void {
    this.#open.set(host.database, { host })
    host.onClose(() => this.#open.delete(host.database))
    this.label(this.#labelled)
  }

  nameOf(database: DatabaseId): string | undefined {
    return this.#open.get(database)?.host.name
  }

  /** Sets the databases whose records are labelled from now on. */
  label(databases: ReadonlySet<DatabaseId>): void {
    this.#labelled = databases
    this.#node.order.setLabeller(databases.size > 0 ? this : undefined)
    for (const [id, { host }] of this.#open) {
      host.allowBatching(!databases.has(id))
      if (databases.has(id)) this.connect(id)?.catch(host.onLost)
    }
  }

  /** Returns undefined if the database is closed. */
  connect(database: DatabaseId): Promise<Connections> | undefined {
    const open = this.#open.get(database)
    const connect = async ({ connect: connectTo }: DatabaseHost): Promise<Connections> => ({
      inOrder: queryOf(await connectTo('labels')),
      progress: queryOf(await connectTo('labels')),
    })
    return open && (open.connections ??= connect(open.host))
  }

  see(certified: CertifiedEntry, records: readonly WritesetRecord[]): void {
    const { entry, position } = certified
    if (records.length === 0 || !this.#labelled.has(databaseOf(entry)) || this.#options.isBookkeeping(certified)) return
    for (const label of labelRecords(position, entry.node, records, Math.round(this.#node.wallClock())))
      this.#labels.set(records[label.rank] as WritesetRecord, label)
    this.raise(lsnAfter(position))
    if (this.#options.hasReaders()) this.reportProgress()
  }

  readonly labelOf = (record: WritesetRecord): string | undefined => {
    const label = this.#labels.get(record)
    return label && formatLabel(this.token, { kind: 'record', record: label, localXid: undefined })
  }

  announce({ entry, own }: CertifiedEntry): Promise<unknown> | undefined {
    const labels = (entry.kind === 'group' ? entry.records : []).flatMap((each, index) => {
      const label = this.#labels.get(each)
      if (label === undefined) return []
      const record = own?.[index]?.mayDifferInWal === true ? withOwnLsns(label) : label
      return formatLabel(this.token, { kind: 'record', record, localXid: label.xid })
    })
    if (labels.length === 0) return undefined
    return this.connect(databaseOf(entry))?.then(({ inOrder }) => inOrder(emitSql, [labels.join('\n'), false], 'label'))
  }

  /** Soon writes a progress label with the current LSN, unless the WAL has one. @param isForced true for a new reader, which may start after that */
  reportProgress(isForced = false): void {
    if (isForced) this.#reported = 0n
    if (this.#isReporting || this.#reported === this.#current) return
    this.#isReporting = true
    void this.#writeProgress(isForced ? 0 : progressDelayMs).then(
      () => {
        this.#isReporting = false
        if (this.#reported === 0n || this.#options.hasReaders()) this.reportProgress()
      },
      () => {
        // The database has been closed, or the node is stopping.
        this.#isReporting = false
        this.#reported = 0n
      },
    )
  }

  async #writeProgress(afterMs: number): Promise<void> {
    if (afterMs > 0) await delay(afterMs)
    const lsn = (this.#reported = this.#current)
    await this.#node.order.whenApplied(positionBefore(lsn), this.#node.closing)
    const label = formatLabel(this.token, { kind: 'progress', lsn })
    for (const database of this.#labelled) await (await this.connect(database))?.progress(emitSql, [label, true])
  }
}
