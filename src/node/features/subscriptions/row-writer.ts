/**
 * Applies a publisher's row changes to their tables, in order.
 *
 * Changes are buffered and pipelined, and the next buffer fills while the server runs the previous one. A change that finds no row needs further statements before the next one may run,
 * so its pipeline is then rolled back to a savepoint, and repeated one statement at a time.
 *
 * @module
 */
import { quoteIdentifier } from '../../../core/quote.ts'
import type { RowChange } from '../../../wire/pgoutput/messages.ts'
import { keyColumns, rowChangeSql, tableOf, textOf, type InTransaction, type SqlStatement } from '../../feature-api.ts'
import { createPipeline, type PipelinedStatement } from './pipeline.ts'
import type { Target } from './target.ts'

const bufferedMax = 250
const bufferedBytesMax = 1024 * 1024

type Update = Extract<RowChange, { kind: 'update' }>

/** Like `rowChangeSql`, which compares a key of a user's type by its text. A second comparison can use the index. */
function changeSql(target: Target, change: RowChange, generated?: ReadonlySet<string>): SqlStatement | undefined {
  const sql = rowChangeSql(target.relation, change, {
    ...target,
    hasOtherSettings: true,
    ...(generated && { generated }),
  })
  if (sql === undefined || change.kind === 'insert' || target.customKeys.length === 0) return sql
  const row = change.old ?? change.new
  const values = [...sql.values]
  const conditions = target.customKeys.map(
    ({ index, name, type, equals }) =>
      ` AND ${quoteIdentifier(name)}::${type} ${equals} $${values.push(textOf(row?.[index]))}::${type}`,
  )
  return { text: sql.text + conditions.join(''), values }
}

/** Returns the published columns that are GENERATED ALWAYS AS IDENTITY here, with their new values. */
const newIdentities = ({ relation, identities }: Target, change: Update) =>
  relation.columns.flatMap(({ name }, i) => (identities.has(name) ? { name, i, value: textOf(change.new[i]) } : []))

/** UPDATE cannot assign such a column, so the statement finds the row only if the column keeps its value. */
function updateSql(target: Target, change: Update): SqlStatement | undefined {
  const sql = changeSql(target, change, target.identities)
  if (sql === undefined || target.identities.size === 0) return sql
  const kept = newIdentities(target, change)
  if (change.old !== undefined && !change.oldIsKey && kept.some(({ i, value }) => textOf(change.old?.[i]) !== value))
    return undefined
  const conditions = kept.map(
    ({ name }, i) => ` AND ${quoteIdentifier(name)} OPERATOR(pg_catalog.=) $${sql.values.length + i + 1}`,
  )
  return { text: sql.text + conditions.join(''), values: [...sql.values, ...kept.map(({ value }) => value)] }
}

/** Applies an update that changes such a column, by deleting the row and inserting it again. */
function replaceSql(target: Target, change: Update): SqlStatement | undefined {
  const { relation, stored } = target
  const old = change.old ?? change.new
  const removal = changeSql(target, { kind: 'delete', old, oldIsKey: change.oldIsKey, new: undefined })
  if (removal === undefined) return undefined
  const values = [...removal.values]
  const sources = stored.map((name) => {
    const value = change.new[relation.columns.findIndex((column) => column.name === name)]
    return value === undefined ? `removed.${quoteIdentifier(name)}` : `$${values.push(textOf(value))}`
  })
  return {
    text: `WITH removed AS (${removal.text} RETURNING *) INSERT INTO ${tableOf(relation)} (${stored.map(quoteIdentifier).join(', ')})
      OVERRIDING SYSTEM VALUE SELECT ${sources.join(', ')} FROM removed`,
    values,
  }
}

/** Returns the statements to try in turn, until one of them finds the row. */
function statementsFor(target: Target, change: RowChange): SqlStatement[] {
  const statements =
    change.kind === 'update'
      ? [updateSql(target, change), target.identities.size > 0 ? replaceSql(target, change) : undefined]
      : [changeSql(target, change)]
  return statements.filter((statement) => statement !== undefined)
}

/** A statement whose text is the same for all rows, and the column of each of its parameters. */
interface Template {
  readonly text: string
  readonly columns: readonly number[]
}

const templates = new WeakMap<Target, Partial<Record<RowChange['kind'], Template | null>>>()

/** Builds the first statement for a row whose values are their own column numbers. Returns null if its text depends on the values. */
function templateOf(target: Target, kind: RowChange['kind']): Template | null {
  if (kind !== 'insert' && keyColumns(target.relation, target.keyNames).length === 0) return null
  const row = target.relation.columns.map((_, i) => Buffer.from(String(i)))
  const [sql] = statementsFor(
    target,
    kind === 'delete'
      ? { kind, old: row, oldIsKey: true, new: undefined }
      : { kind, old: undefined, oldIsKey: false, new: row },
  )
  return sql === undefined ? null : { text: sql.text, columns: sql.values.map(Number) }
}

/** Returns the first of {@link statementsFor}, and reuses its text if it can. */
function firstStatement(target: Target, change: RowChange): PipelinedStatement | undefined {
  // An update assigns fewer columns if it has an old row, or an unchanged TOAST value.
  if (change.kind !== 'update' || (change.old === undefined && !change.new.includes(undefined))) {
    const template = (templates.getOrInsertComputed(target, () => ({}))[change.kind] ??= templateOf(
      target,
      change.kind,
    ))
    const row = change.kind === 'delete' ? change.old : change.new
    if (template !== null) return { text: template.text, values: template.columns.map((i) => row[i] ?? null) }
  }
  const [sql] = statementsFor(target, change)
  return sql && { text: sql.text, values: sql.values.map((value) => (value === null ? null : Buffer.from(value))) }
}

export interface RowWriter {
  /** Buffers a change whose message has this many bytes, and starts to apply the buffer if it is full. */
  write(target: Target, change: RowChange, bytes: number): Promise<void>
  /** Resolves when all changes have been applied, and the connection is free. */
  flush(): Promise<void>
}

export interface RowWriterOptions {
  readonly inOpen: InTransaction
  /** Resolves when this node has applied everything that was committed on any node. */
  readonly catchUp: () => Promise<void>
  readonly onMissingRow: (target: Target, change: RowChange) => void
}

interface Buffered {
  readonly target: Target
  readonly change: RowChange
  readonly first: PipelinedStatement
}

const savepoint: PipelinedStatement = { text: 'SAVEPOINT pipeline', values: [] }

/** Creates the writer of one transaction. */
export function createRowWriter({ inOpen, catchUp, onMissingRow }: RowWriterOptions): RowWriter & AsyncDisposable {
  const runPipeline = createPipeline()
  let buffered: Buffered[] = []
  let bufferedBytes = 0
  let applying = Promise.resolve()

  const findsRow = async (statements: readonly SqlStatement[]): Promise<boolean> => {
    for (const { text, values } of statements)
      if ((await inOpen((open) => open.query(text, [...values]))).rowCount !== 0) return true
    return false
  }

  const apply = async (changes: readonly Buffered[]): Promise<void> => {
    if (changes.length > 1) {
      const tags = await inOpen((open) => runPipeline(open, [savepoint, ...changes.map(({ first }) => first)]))
      const isComplete = !tags.some((tag) => tag.endsWith(' 0'))
      await inOpen((open) => open.query(`${isComplete ? '' : 'ROLLBACK TO pipeline; '}RELEASE pipeline`))
      if (isComplete) return
    }
    for (const { target, change } of changes) {
      const statements = statementsFor(target, change)
      if (await findsRow(statements)) continue
      // Another node may have inserted the row, and this node may not have applied it yet. If catching up needs a row
      // that this transaction has locked, this transaction is aborted.
      await catchUp()
      if (!(await findsRow(statements))) onMissingRow(target, change)
    }
  }

  const startApplying = async (): Promise<void> => {
    await applying
    applying = apply(buffered)
    // The next call throws the error.
    applying.catch(() => undefined)
    buffered = []
    bufferedBytes = 0
  }

  return {
    async write(target, change, bytes) {
      const first = firstStatement(target, change)
      if (first !== undefined) buffered.push({ target, change, first })
      bufferedBytes += bytes
      if (buffered.length >= bufferedMax || bufferedBytes >= bufferedBytesMax) await startApplying()
    },
    async flush() {
      await startApplying()
      await applying
    },
    // No statement may outlast the transaction, or it would run in the next one.
    [Symbol.asyncDispose]: () => applying.catch(() => undefined),
  }
}
