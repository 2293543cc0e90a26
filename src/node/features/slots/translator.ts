/**
 * Turns the decoded WAL of any node into the one stream that all nodes have in common. Pure.
 *
 * A server's WAL differs from the journal in three ways. It merges the records of other nodes into larger transactions,
 * it commits the records of its own group in any order, and it has its own LSNs and transaction IDs. The labels
 * (labels.ts) undo all three.
 *
 * Contract
 * 1. Each record is one transaction, in journal order. A record without a visible change is omitted.
 * 2. Only records that commit at or after `start` are shown.
 * 3. Only records of one group are buffered, and only if they arrive before an earlier one.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import type { ChangeFilter } from '../../feature-api.ts'
import type { Dialect } from './dialects.ts'
import { lsnOfChange, parseLabels, positionBefore, type Label, type RecordLabel } from './labels.ts'

export type StreamEvent =
  | {
      /** A `description` precedes a change. A `commit` ends its transaction, and its LSN is the one to confirm. */
      readonly kind: 'change' | 'description' | 'commit'
      readonly lsn: bigint
      readonly xid: number
      /** The node whose server has assigned `xid`, or 0 for a message outside a transaction. */
      readonly origin: number
      /** The LSN of the transaction's commit. */
      readonly commit: bigint
      readonly data: Buffer
    }
  /** All transactions that commit before the LSN have been shown. */
  | { readonly kind: 'progress'; readonly lsn: bigint }

/** The node has written rows that no record has, for example in a repair. Its WAL must not serve the slot. */
export class UnlabelledChangeError extends AllwriteError {
  constructor() {
    super('unavailable', "this node's WAL has changes that other nodes do not have", { hint: 'Try again.' })
  }
}

export interface TranslatorOptions {
  readonly dialect: Dialect
  readonly isVisible: ChangeFilter
  readonly token: string
  readonly start: bigint
  readonly emit: (event: StreamEvent) => void
}

/** The messages that describe a relation. A new description is a new object. */
type Description = { readonly relation: number; readonly messages: readonly Buffer[] }

type Change =
  | { readonly kind: 'row'; readonly data: Buffer; readonly descriptions: readonly Description[] }
  | { readonly kind: 'transactional message'; readonly data: Buffer }
  | Extract<Label, { kind: 'message' }>

interface OpenRecord {
  readonly label: RecordLabel
  /** Set if an earlier record of the group has yet to arrive. */
  readonly buffered: Change[] | undefined
  shown: number
}

export class Translator {
  readonly #options: TranslatorOptions
  readonly #descriptions = new Map<number, Description>()
  readonly #sentDescriptions = new Map<number, Description>()
  #types: Buffer[] = []
  /** The entry whose records are arriving, the rank that is due, and the complete records of higher ranks. */
  #position = 0
  #rank = 0
  readonly #waiting = new Map<number, OpenRecord>()
  readonly #announced = new Map<number, RecordLabel>()
  #open: OpenRecord | undefined
  /** Before the start, the WAL may lack labels. */
  #hasStarted = false

  constructor(options: TranslatorOptions) {
    this.#options = options
  }

  get hasStarted(): boolean {
    return this.#hasStarted
  }

  /** Takes the next piece of the plugin's output, and keeps it. @throws UnlabelledChangeError */
  push(data: Buffer): void {
    const { dialect, isVisible, token } = this.#options
    const output = dialect.classify(data)
    switch (output.kind) {
      case 'begin':
        return this.#begin(this.#announced.get(output.xid))
      case 'commit':
        return this.#end()
      case 'hidden message':
        return parseLabels(token, output.content).forEach((label) => this.#follow(label))
      case 'type':
        return void this.#types.push(data)
      case 'relation':
        if (isVisible(data)) this.#descriptions.set(output.relation, { ...output, messages: [...this.#types, data] })
        this.#types = []
        return
      case 'message':
        return dialect.showsMessages ? this.#add({ kind: 'transactional message', data }) : undefined
      case 'change': {
        if (!isVisible(data)) return
        const descriptions = output.relations.flatMap((relation) => this.#descriptions.get(relation) ?? [])
        return this.#add({ kind: 'row', data, descriptions })
      }
      case 'ignored':
    }
  }

  #follow(label: Label): void {
    const { dialect, start, emit } = this.#options
    if (label.kind === 'message') return dialect.showsMessages ? this.#add(label) : undefined
    if (label.kind === 'progress') {
      if (positionBefore(label.lsn) >= this.#position) this.#flush()
      if (label.lsn < start) return
      this.#hasStarted = true
      return emit(label)
    }
    this.#end()
    const position = positionBefore(label.record.commit + 1n)
    if (position > this.#position) {
      this.#flush()
      this.#position = position
      this.#rank = 0
    }
    this.#hasStarted ||= label.record.commit >= start
    if (label.localXid === undefined) this.#begin(label.record)
    else this.#announced.set(label.localXid, label.record)
  }

  #begin(label: RecordLabel | undefined): void {
    this.#open = label && { label, buffered: label.rank > this.#rank ? [] : undefined, shown: 0 }
  }

  #add(change: Change): void {
    const open = this.#open
    if (open === undefined && this.#hasStarted) throw new UnlabelledChangeError()
    if (open === undefined || open.label.commit < this.#options.start) return
    if (open.buffered === undefined) this.#show(open, change)
    else open.buffered.push(change)
  }

  #end(): void {
    let record = this.#open
    this.#open = undefined
    if (record?.buffered !== undefined) return void this.#waiting.set(record.label.rank, record)
    for (; record !== undefined; record = this.#waiting.get(this.#rank)) this.#complete(record)
  }

  /** The entry's other records have no output, because the plugin omits a transaction without a published change. */
  #flush(): void {
    for (const [, record] of [...this.#waiting].toSorted(([one], [other]) => one - other)) this.#complete(record)
    this.#announced.clear()
  }

  #complete(record: OpenRecord): void {
    const { label, buffered = [] } = record
    const { dialect, emit } = this.#options
    this.#waiting.delete(label.rank)
    this.#rank = label.rank + 1
    for (const change of buffered) this.#show(record, change)
    const { commit, origin, xid } = label
    if (record.shown > 0) emit({ kind: 'commit', lsn: commit + 1n, xid, origin, commit, data: dialect.commit(label) })
  }

  #show(record: OpenRecord, change: Change): void {
    const { dialect, emit } = this.#options
    const { commit, origin, xid } = record.label
    if (change.kind === 'message') {
      // Its record has nothing else, so the message stands for the commit.
      const lsn = commit + 1n
      return emit({
        kind: 'commit',
        lsn,
        xid: 0,
        origin: 0,
        commit,
        data: dialect.message(change.prefix, change.content, lsn),
      })
    }
    const lsn = lsnOfChange(record.label, record.shown)
    const show = (kind: 'change' | 'description', data: Buffer): void => emit({ kind, lsn, xid, origin, commit, data })
    if (record.shown++ === 0) show('change', dialect.begin(record.label))
    if (change.kind !== 'row') return show('change', dialect.moveMessage(change.data, lsn))
    for (const description of change.descriptions) {
      if (this.#sentDescriptions.get(description.relation) === description) continue
      this.#sentDescriptions.set(description.relation, description)
      for (const data of description.messages) show('description', data)
    }
    show('change', change.data)
  }
}
