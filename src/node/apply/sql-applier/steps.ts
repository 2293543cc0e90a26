/**
 * Converts records' messages into the steps that the SQL applier executes (sql-applier.ts). Consecutive inserts into
 * one table become one step, even across records, because each statement costs a round trip.
 *
 * @module
 */
import { isDeepStrictEqual } from 'node:util'
import { assert } from '../../../core/errors.ts'
import { quoteIdentifier } from '../../../core/quote.ts'
import type { Statement } from '../../../core/writeset.ts'
import {
  MessageType,
  parseRelation,
  parseRowChange,
  parseTruncate,
  type Relation,
  type RowChange,
  type Value,
} from '../../../wire/pgoutput/messages.ts'
import { isMessageTable, isNotificationTable } from '../../capture/decoder.ts'
import { linesOf, parseLoad, type Load } from '../../catalog/bulk-loads.ts'
import type { QualifiedName } from '../../catalog/relations.ts'
import { hiddenMessagePrefix } from '../internal-rows.ts'
import type { WritingChecks } from '../writing-checks.ts'
import { buildRowSearchKey, type RowSearchKey } from './row-search.ts'
import { tableOf, truncateSql, type SqlStatement } from './row-sql.ts'

/**
 * The settings of `rowSettings` (catalog/sql/value-settings.ts) in which a session differs from the defaults, and the
 * custom settings that indexes read.
 */
export type Settings = Readonly<Record<string, string>>

/** The state of the origin session on which functions evaluated for a row may depend. */
export interface OriginSession {
  /** The quoted search_path. */
  readonly path: string
  readonly settings: Settings
}

/** The default session, with only `public` in its search_path and the settings of the agent's sessions. */
export const defaultOriginSession: OriginSession = { path: 'pg_catalog, public', settings: {} }

export interface InsertStep {
  readonly kind: 'insert'
  readonly table: string
  readonly relation: Relation
  readonly rows: (readonly Value[])[]
  /**
   * The quoted name of the partitioned table, if the preceding delete removed this step's single row from another of
   * its partitions.
   */
  readonly movedWithin?: string
}

/** An update or a delete. */
export interface ChangeStep {
  readonly kind: 'change'
  readonly table: string
  readonly relation: Relation
  readonly change: RowChange
}

export type Step =
  | InsertStep
  | ChangeStep
  | { readonly kind: 'truncate'; readonly sql: SqlStatement; readonly tables: readonly string[] }
  /** The start of a bulk load, and the rows that follow it. */
  | { readonly kind: 'load'; readonly load: Load }
  | { readonly kind: 'loadData'; readonly lines: Buffer }
  /** A notification or a logical message. */
  | { readonly kind: 'event'; readonly sql: SqlStatement }
  | { readonly kind: 'statement'; readonly statement: Statement }
  /**
   * The following changes come from another session, or could be affected by settings that another table's functions
   * left behind.
   */
  | { readonly kind: 'session'; readonly session: OriginSession }

/**
 * The maximum number of values per statement (PostgreSQL allows 65,535), and the maximum size of their messages in
 * bytes.
 */
const valuesMax = 16_384
const insertBytesMax = 1 << 20

const emitSql = 'SELECT allwrite.raw_pg_logical_emit_message(true, $1, $2::pg_catalog.bytea)'

/**
 * Returns the statement that delivers a row of `allwrite.notification` (channel and payload) or `allwrite.message` (prefix
 * and content).
 */
const eventSql = (relation: Relation, change: RowChange): SqlStatement => {
  assert(change.kind === 'insert', 'a notification or logical message is an inserted row')
  return {
    text: isMessageTable(relation) ? emitSql : 'SELECT allwrite.deliver($1, $2)',
    values: change.new.slice(0, 2).map((value) => (value == null ? null : Buffer.from(value).toString('utf8'))),
  }
}

/** Yields the changes to the table's rows after the step at `from`, up to the first step that could move rows. */
export function* followingRows(
  steps: readonly Step[],
  from: number,
  table: string,
  keys: ReadonlySet<string> | undefined,
  generated: ReadonlySet<string>,
): Generator<readonly [ChangeStep, RowSearchKey]> {
  for (let i = from + 1; i < steps.length; i++) {
    const step = steps[i]
    if (step === undefined || !['insert', 'change', 'event'].includes(step.kind)) return
    if (step.kind !== 'change' || step.table !== table) continue
    const sought = buildRowSearchKey(step.relation, step.change, keys, generated)
    if (sought !== undefined) yield [step, sought]
  }
}

/** Metadata about the tables whose rows change. */
export interface TableMetadata {
  /** Returns the topmost partitioned table of a partition. */
  readonly rootOf: (relation: Relation) => QualifiedName | undefined
  /** If absent, every record with such a table needs a second attempt. */
  readonly writingChecks?: Pick<WritingChecks, 'add' | 'has'>
  /** Returns `SchemaCache.version`. If absent, no DDL commits during an apply. */
  readonly schemaVersion?: () => number | undefined
}

export interface StepReader {
  /** Starts the next record. @param label the text of a hidden logical message that precedes its changes */
  begin(label?: string): void
  /** Processes one message of the record. Steps keep views into the message. */
  readonly message: (message: Buffer) => void
  /**
   * Returns the steps read since the last call.
   * @param hasMore true if more of the record follows. A final delete from a partition is then held back, because the
   * next step may insert the row into another partition.
   */
  take(hasMore?: boolean): readonly Step[]
  readonly length: number
}

/** Splits records into steps. */
export const createStepReader = ({ rootOf }: TableMetadata): StepReader => {
  /** Indexed by the record's own relation numbers. */
  let relations: Relation[] = []
  /** One object per definition, so that rows of the same table can be matched across records by identity. */
  const definitions = new Map<string, Relation>()
  /** Cached because a record can have millions of rows. */
  const tables = new Map<Relation, { readonly table: string; readonly root: string | undefined }>()
  let steps: Step[] = []
  /** The session of the current record, and the session in effect for the last step. */
  let session = defaultOriginSession
  let said = defaultOriginSession
  let isFirst = false
  /** The table of the most recent rows. */
  let lastTable: string | undefined
  /** The size of the most recent insert step, in bytes. */
  let bytes = 0

  const relationAt = (local: number): Relation => {
    const relation = relations[local]
    assert(relation !== undefined, 'a record defines a relation before it uses it')
    return relation
  }

  const namesOf = (relation: Relation) => {
    let known = tables.get(relation)
    if (known === undefined) {
      const root = rootOf(relation)
      known = { table: tableOf(relation), root: root && tableOf(root) }
      tables.set(relation, known)
    }
    return known
  }

  /** If the last step deleted a row from a partition, returns that partition and its root. */
  const leftTable = (): { readonly partition: Relation; readonly root: string } | undefined => {
    const last = steps.at(-1)
    if (last?.kind !== 'change' || last.change.kind !== 'delete') return undefined
    const { root } = namesOf(last.relation)
    return root === undefined ? undefined : { partition: last.relation, root }
  }

  const define = (message: Buffer): Relation => {
    const body = message.toString('latin1', 5)
    let relation = definitions.get(body)
    if (relation === undefined) definitions.set(body, (relation = parseRelation(Buffer.from(message.subarray(5)))))
    return relation
  }

  /**
   * Called before each step. Emits a session step at the start of a record, unless the record continues with the same
   * table and settings.
   */
  const enter = (table?: string): void => {
    if (isFirst && (table === undefined || table !== lastTable || !isDeepStrictEqual(session, said))) {
      steps.push({ kind: 'session', session })
      said = session
    }
    isFirst = false
    lastTable = table
  }

  const push = (step: Step): void => {
    enter()
    steps.push(step)
  }

  const insert = (relation: Relation, row: readonly Value[], size: number): void => {
    const { table, root } = namesOf(relation)
    const left = isFirst || root === undefined ? undefined : leftTable()
    enter(table)
    if (left !== undefined && left.root === root && left.partition !== relation) {
      steps.push({ kind: 'insert', table, relation, rows: [row], movedWithin: root })
      return
    }
    const last = steps.at(-1)
    bytes += size
    if (
      last?.kind === 'insert' &&
      last.relation === relation &&
      last.movedWithin === undefined &&
      row.length > 0 &&
      bytes <= insertBytesMax &&
      (last.rows.length + 1) * row.length <= valuesMax
    ) {
      last.rows.push(row)
      return
    }
    bytes = size
    steps.push({ kind: 'insert', table, relation, rows: [row] })
  }

  return {
    begin(label) {
      if (label !== undefined)
        steps.push({ kind: 'event', sql: { text: emitSql, values: [hiddenMessagePrefix, label] } })
      relations = []
      session = defaultOriginSession
      isFirst = true
    },
    message(message) {
      switch (message[0]) {
        case MessageType.relation:
          relations[message.readUInt32BE(1)] = define(message)
          return
        case MessageType.truncate: {
          const truncated = parseTruncate(message).relations.map(relationAt)
          return push({ kind: 'truncate', sql: truncateSql(truncated), tables: truncated.map(tableOf) })
        }
        case MessageType.load:
          return push({ kind: 'load', load: parseLoad(message) })
        case MessageType.loadData:
          return push({ kind: 'loadData', lines: linesOf(message) })
        case MessageType.statement:
          push({ kind: 'statement', statement: JSON.parse(message.toString('utf8', 1)) as Statement })
          return
        case MessageType.searchPath: {
          const schemas = JSON.parse(message.toString('utf8', 1)) as readonly string[]
          session = { ...session, path: schemas.map(quoteIdentifier).join(', ') }
          return
        }
        case MessageType.settings:
          session = { ...session, settings: JSON.parse(message.toString('utf8', 1)) as Settings }
          return
        case MessageType.past:
        case MessageType.author:
          return
        default: {
          const relation = relationAt(message.readUInt32BE(1))
          const change = parseRowChange(message)
          if (isNotificationTable(relation) || isMessageTable(relation))
            return push({ kind: 'event', sql: eventSql(relation, change) })
          if (change.kind === 'insert') return insert(relation, change.new, message.length)
          const { table } = namesOf(relation)
          enter(table)
          steps.push({ kind: 'change', table, relation, change })
        }
      }
    },
    take(hasMore = false) {
      const kept = hasMore && leftTable() !== undefined ? steps.splice(-1) : []
      const taken = steps
      steps = kept
      return taken
    },
    get length() {
      return steps.length
    },
  }
}
