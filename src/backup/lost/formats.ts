/**
 * Formats lost transactions as a list, as JSON or as a psql script. Each format writes as it reads, so a large transaction
 * needs no memory.
 *
 * @module
 */
import { nodeId, nodeName } from '../../core/ids.ts'
import { quoteIdentifier, quoteLiteral } from '../../core/quote.ts'
import { textSettings } from '../../node/catalog/sql/value-settings.ts'
import type { Transaction } from '../../node/order/committed-changes.ts'
import type { Catalog } from './catalog.ts'
import type { LostChange, LostVisitor, Row, TableName } from './read.ts'

/** The entries that one failover lost. */
export interface LostEpoch {
  readonly epoch: number
  readonly region: string
  /** The last position that the cluster kept, and the last lost one. */
  readonly after: number
  readonly last: number
  /** The lost positions that the journal had already trimmed, or null if there are none. */
  readonly trimmed: { readonly from: number; readonly to: number } | null
  /** The nodes that took part in the failover. They acknowledged none of their lost transactions. */
  readonly survivingNodes: readonly number[]
}

export interface LostFormat {
  /** Starts an epoch, and returns the visitor for its transactions. */
  beginEpoch(epoch: LostEpoch): LostVisitor
  endEpoch(): void
  end(): void
}

export type CreateFormat = (write: (text: string) => void, catalog: Catalog) => LostFormat

const headOf = (epoch: LostEpoch, { position, index, node, author }: Transaction, id: number, catalog: Catalog) => ({
  position,
  index,
  node,
  databaseId: id,
  database: catalog.get(id)?.name ?? null,
  neverAcknowledged: epoch.survivingNodes.some((one) => nodeName(nodeId(one)) === node),
  time: author === undefined ? null : new Date(author.ms).toISOString(),
  role: author?.user ?? null,
})
type Head = ReturnType<typeof headOf>

/** Names are users' text, which must not break a line or a comment. */
const oneLine = (text: string): string => text.replaceAll(/\p{Cc}/gu, ' ')

const describeEpoch = ({ epoch, region, after, last, trimmed }: LostEpoch): string[] => [
  `epoch ${epoch}, region ${region}: positions ${after + 1} to ${last} were lost`,
  ...(trimmed
    ? [`positions ${trimmed.from} to ${trimmed.to} had been trimmed from the journal and cannot be listed`]
    : []),
]

const describeHead = ({ position, node, database, databaseId, neverAcknowledged, time, role }: Head): string =>
  oneLine(
    [
      `position ${position}`,
      node,
      `database ${database ?? databaseId}`,
      ...(time === null ? [] : [time]),
      ...(role === null || role === '' ? [] : [`role ${role}`]),
      ...(neverAcknowledged ? ['never acknowledged'] : []),
    ].join(', '),
  )

const subjectOf = (change: LostChange): string => {
  if (change.kind === 'statement') return change.text.replaceAll(/\s+/g, ' ').slice(0, 100)
  return change.kind === 'large object'
    ? `${change.action} large object`
    : `${change.kind} ${change.schema}.${change.table}`
}

export const listFormat: CreateFormat = (write, catalog) => {
  let epochs = 0
  let transactions = 0
  return {
    beginEpoch(epoch) {
      epochs++
      transactions = 0
      write(`${describeEpoch(epoch).join('\n')}\n`)
      const rows = new Map<string, number>()
      return {
        begin(transaction, database) {
          transactions++
          write(`  ${describeHead(headOf(epoch, transaction, database, catalog))}\n`)
        },
        change(change) {
          const isRow = change.kind !== 'statement' && change.kind !== 'truncate'
          rows.set(subjectOf(change), (rows.get(subjectOf(change)) ?? 0) + Number(isRow))
        },
        end() {
          for (const [subject, count] of rows)
            write(`    ${oneLine(subject)}${count === 0 ? '' : `: ${count} row${count === 1 ? '' : 's'}`}\n`)
          rows.clear()
        },
      }
    },
    endEpoch: () => write(`${transactions} lost transaction${transactions === 1 ? '' : 's'}\n`),
    end() {
      if (epochs === 0) write('this machine has no lost transactions\n')
    },
  }
}

export const jsonFormat: CreateFormat = (write, catalog) => {
  /** True if the innermost open array has an element. */
  let needsComma = false
  const element = (json: string): void => {
    write(`${needsComma ? ',' : ''}\n${json}`)
    needsComma = true
  }
  const open = (fields: object, array: string): void => {
    element(`${JSON.stringify(fields).slice(0, -1)},"${array}":[`)
    needsComma = false
  }
  const close = (): void => {
    write(']}')
    needsComma = true
  }
  write('{"epochs":[')
  return {
    beginEpoch(epoch) {
      open({ ...epoch, survivingNodes: epoch.survivingNodes.map((node) => nodeName(nodeId(node))) }, 'transactions')
      return {
        begin: (transaction, database) => open(headOf(epoch, transaction, database, catalog), 'changes'),
        change: (change) => element(JSON.stringify(change)),
        end: close,
      }
    },
    endEpoch: close,
    end: () => write(']}\n'),
  }
}

const literal = (value: string | null): string => (value === null ? 'NULL' : quoteLiteral(value).trimStart())
const tableSql = ({ schema, table }: TableName): string => `${quoteIdentifier(schema)}.${quoteIdentifier(table)}`

/** Without a key, columns are compared as text because some types have no equality, and only one of equal rows changes. */
const whereSql = (change: TableName & { readonly key: Row; readonly wholeRow: boolean }): string => {
  const conditions = Object.entries(change.key).map(([name, value]) => {
    const column = quoteIdentifier(name)
    if (value === null) return `${column} IS NULL`
    return change.wholeRow
      ? `num_nonnulls(${column}) = 1 AND format('%s', ${column}) = ${literal(value)}`
      : `${column} = ${literal(value)}`
  })
  const where = conditions.join(' AND ') || 'true'
  return change.wholeRow
    ? `(tableoid, ctid) = (SELECT tableoid, ctid FROM ${tableSql(change)} WHERE ${where} LIMIT 1)`
    : where
}

const settingsSql = (settings: Readonly<Record<string, string>>): string[] =>
  Object.entries(settings).map(
    ([name, value]) => `SELECT set_config(${literal(name)}, ${literal(value)}, false) \\gset`,
  )

/** The journal already has the rows that triggers and foreign keys changed, so they must not fire again. */
const rowSettingsSql = settingsSql({ ...textSettings, session_replication_role: 'replica' })

/** Consecutive inserts into one table share a statement of up to this many characters. */
const insertLengthMax = 64 * 1024

const writableColumns = (change: TableName & { readonly new: Row }, generated: ReadonlySet<string> | undefined) =>
  Object.entries(change.new).filter(([name]) => !generated?.has(JSON.stringify([change.schema, change.table, name])))

/** A statement that lists several items, such as the tables of a TRUNCATE or the rows of an INSERT. */
interface ListStatement {
  /** If empty, `items` is the whole statement. */
  readonly head: string
  readonly items: string
}

const insertSql = (
  change: TableName & { readonly new: Row },
  generated: ReadonlySet<string> | undefined,
): ListStatement => {
  const columns = writableColumns(change, generated)
  if (columns.length === 0) return { head: '', items: `INSERT INTO ${tableSql(change)} DEFAULT VALUES` }
  const [names, values] = [columns.map(([name]) => quoteIdentifier(name)), columns.map(([, value]) => literal(value))]
  return {
    head: `INSERT INTO ${tableSql(change)} (${names.join(', ')}) OVERRIDING SYSTEM VALUE VALUES\n  `,
    items: `(${values.join(', ')})`,
  }
}

const changeSql = (
  change: Exclude<LostChange, { kind: 'truncate' | 'insert' }>,
  generated: ReadonlySet<string> | undefined,
): string[] => {
  if (change.kind === 'large object')
    return [`-- A large object was changed (${change.action}). Its data is not exported.`]
  if (change.kind === 'statement') {
    // The agent's own statements run as the role that runs the script.
    const role = change.role === 'allwrite' ? [] : [`SET ROLE ${quoteIdentifier(change.role)};`]
    const before = ['RESET ALL;', ...settingsSql(change.settings), ...role]
    return [...before, `${change.text}\n;`, 'RESET ROLE;', 'RESET ALL;', ...rowSettingsSql]
  }
  if (change.kind === 'delete') return [`DELETE FROM ${tableSql(change)} WHERE ${whereSql(change)};`]
  const columns = writableColumns(change, generated)
  // With old values, the journal omits those that did not change.
  const isChanged = ([name, value]: readonly [string, string | null]): boolean =>
    Object.hasOwn(change.key, name)
      ? change.key[name] !== value
      : change.old === undefined || Object.hasOwn(change.old, name)
  const assignments = columns.filter(isChanged).map(([name, value]) => `${quoteIdentifier(name)} = ${literal(value)}`)
  return assignments.length === 0
    ? []
    : [`UPDATE ${tableSql(change)} SET ${assignments.join(', ')} WHERE ${whereSql(change)};`]
}

export const sqlFormat: CreateFormat = (write, catalog) => {
  let connected: number | undefined
  const connect = (id: number, name: string | null): string[] => {
    if (connected === id) return []
    connected = id
    const where = name === null ? `oid = ${id}` : `datname = ${literal(name)}`
    // A connection string, because \connect would take a name with "=" for one.
    const conninfo = String.raw`'dbname=''' || regexp_replace(datname, E'[\\\\'']', E'\\\\\\&', 'g') || ''''`
    return [
      `SELECT ${conninfo} AS lost_database FROM pg_database WHERE ${where} \\gset`,
      '\\connect -reuse-previous=on :lost_database',
      ...rowSettingsSql,
    ]
  }
  write(
    '-- Review this script before you run it with psql: the rows may have changed since the failover.\n\\set ON_ERROR_STOP on\n\\encoding UTF8\n',
  )
  return {
    beginEpoch(epoch) {
      for (const line of describeEpoch(epoch)) write(`\n-- ${line}\n`)
      let head: Head
      let inTransaction = false
      let pending: ListStatement | undefined
      /** A pool may have replayed a transaction that was never acknowledged, so such a transaction is commented out. */
      const emit = (lines: readonly string[]): void => {
        for (const line of lines)
          write(head.neverAcknowledged ? `-- ${line.replaceAll(/[\r\n]/g, '\n-- ')}\n` : `${line}\n`)
      }
      const flush = (): void => {
        if (pending !== undefined) emit([`${pending.head}${pending.items};`])
        pending = undefined
      }
      const add = (next: ListStatement, lengthMax: number): void => {
        if (next.head === '' || pending?.head !== next.head || pending.items.length > lengthMax) flush()
        pending = pending === undefined ? next : { ...next, items: `${pending.items},\n  ${next.items}` }
      }
      return {
        begin(transaction, database) {
          head = headOf(epoch, transaction, database, catalog)
          write(`\n-- ${describeHead(head)}\n`)
          if (!head.neverAcknowledged) emit(connect(database, head.database))
        },
        change(change) {
          if (!inTransaction && (change.kind !== 'statement' || change.transactional)) {
            emit(['BEGIN;'])
            inTransaction = true
          }
          const generated = catalog.get(head.databaseId)?.generatedColumns
          // Tables that refer to each other must be truncated by one statement.
          if (change.kind === 'truncate') return add({ head: 'TRUNCATE ', items: tableSql(change) }, Infinity)
          if (change.kind === 'insert') return add(insertSql(change, generated), insertLengthMax)
          flush()
          emit(changeSql(change, generated))
        },
        end() {
          flush()
          if (inTransaction) emit(['COMMIT;'])
          inTransaction = false
        },
      }
    },
    endEpoch: () => undefined,
    end: () => undefined,
  }
}
