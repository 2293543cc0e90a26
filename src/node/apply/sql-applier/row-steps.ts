/**
 * Applies the steps that change rows: multi-row inserts, and updates and deletes, which are combined into one statement
 * where possible. Each statement is built while the server executes the previous one.
 *
 * Failure: a server error or a missing row. A missing row must be an error, because nothing else would detect the
 * divergence. A later step or `done` throws the error.
 *
 * @module
 */
import type pg from 'pg'
import { AllwriteError } from '../../../core/errors.ts'
import type { Relation } from '../../../wire/pgoutput/messages.ts'
import { identifierTypes } from '../../catalog/object-identifiers.ts'
import { writerSetting } from '../../catalog/sql/value-settings.ts'
import type { ApplySession } from './apply-session.ts'
import type { AsOwner } from './as-owner.ts'
import type { CheckBypass, WaivedChecks } from './check-bypass.ts'
import type { ConstantCalls } from './constant-calls.ts'
import { buildChangesByCtid } from './ctid-changes.ts'
import { collectCombinableSteps, hasAllColumns, bulkChangesSql, rowsMax } from './bulk-changes.ts'
import { createRowSearch, buildRowSearchKey, type RowSearch } from './row-search.ts'
import { movesSql, type Move } from '../moved-rows.ts'
import {
  assignedColumns,
  computedValues,
  insertSql,
  rowChangeSql,
  type ColumnValues,
  type SqlStatement,
} from './row-sql.ts'
import { followingRows, type ChangeStep, type InsertStep, type Step } from './steps.ts'
import { isHiddenWrite } from './waivers.ts'

/** The agent's own tables have a known, valid structure and call no user code. */
export const agentSchema = 'allwrite'

/** Returns the delete at `index` and the following insert, if they move a row to another partition. */
const moveAt = (steps: readonly Step[], index: number): Pick<Move, 'from' | 'to'> | undefined => {
  const [from, to] = [steps[index], steps[index + 1]]
  return from?.kind === 'change' && to?.kind === 'insert' && to.movedWithin !== undefined ? { from, to } : undefined
}

/** A table's columns on this node. */
interface Columns {
  readonly all: readonly string[]
  /** The stored generated columns. */
  readonly generated: ReadonlySet<string>
  /** The columns that are GENERATED ALWAYS AS IDENTITY. */
  readonly identities: readonly string[]
  /** The columns of the primary key, unless there is none or it is deferrable, and so may have duplicates for a while. */
  readonly key: ReadonlySet<string> | undefined
  /** True if a column's values may contain object identifiers, whose text depends on the search_path. */
  readonly namesObjects: boolean
  /** The number of unique indexes and exclusion constraints. */
  readonly uniques: number
}
const ownColumns: Columns = {
  all: [],
  generated: new Set(),
  identities: [],
  key: undefined,
  namesObjects: false,
  uniques: 1,
}

const columnsSql = `SELECT *, (SELECT allwrite.folded_inputs($1::pg_catalog.regclass)) AS inputs
  FROM allwrite.applied_columns($1, $2)`

/** The stream's own key flags apply unless it identifies rows by all of their columns. */
const keysOf = ({ identity }: Relation, { key }: Columns): Columns['key'] => (identity === 'f' ? key : undefined)

const identityOnly: ReadonlySet<WaivedChecks> = new Set(['identity'])

/** A step's position among the buffered steps. */
export interface StepPosition {
  readonly steps: readonly Step[]
  readonly index: number
  readonly search: RowSearch<ChangeStep>
}

/** One statement. */
interface Work {
  readonly table: string
  /** The table that receives the rows, which differs from `table` for a move between partitions. */
  readonly relation: Relation
  /** Undefined if no column is assigned. */
  readonly sql: SqlStatement | undefined
  readonly computed: readonly ColumnValues[]
  /** The number of rows that the statement must affect. */
  readonly rows: number
  /** The number of steps that the statement applies. */
  readonly steps: number
}

export interface RowSteps {
  /** Creates a row search for the steps of consecutive records. */
  newSearch(): RowSearch<ChangeStep>
  /** @returns the number of steps applied */
  run(at: StepPosition, step: InsertStep | ChangeStep, waived: ReadonlySet<WaivedChecks>): Promise<number>
  /** Resolves when the server has executed all statements. @throws the error of the first that failed */
  done(): Promise<void>
  /** Clears the cached table metadata, because the tables may have changed. */
  forget(): void
}

/** @param onHiddenWrite called if user code tried to write during a change to this table */
export const createRowSteps = (
  client: pg.Client,
  session: ApplySession,
  { bypass, asOwner, calls }: { bypass: CheckBypass; asOwner: AsOwner; calls: ConstantCalls },
  onHiddenWrite: (relation: Relation) => void,
): RowSteps => {
  /** Keyed by table. Queried in the applying transaction, whose statements may have created or altered the table. */
  const columns = new Map<string, Columns>()
  /** Settles when the last statement sent and all earlier ones have completed. */
  let sent = Promise.resolve()

  const columnsOf = async (table: string, { schema }: Relation): Promise<Columns> => {
    if (schema === agentSchema) return ownColumns
    let known = columns.get(table)
    if (known === undefined) {
      const { rows } = await client.query<{
        name: string
        generated: string
        identity: string
        key: string
        names: string
        uniques: string
        inputs: string | null
      }>(columnsSql, [table, identifierTypes])
      if (rows[0]?.inputs) calls.track(table, rows[0].inputs)
      const generated = rows.filter((row) => row.generated === 's')
      const key = rows.flatMap((row) => (row.key === 'true' ? row.name : []))
      known = {
        all: rows.map(({ name }) => name),
        generated: new Set(generated.map(({ name }) => name)),
        identities: rows.flatMap(({ name, identity }) => (identity === 'a' ? name : [])),
        key: key.length === 0 ? undefined : new Set(key),
        namesObjects: rows.some(({ names }) => names === 'true'),
        uniques: Number(rows[0]?.uniques ?? 0),
      }
      columns.set(table, known)
    }
    return known
  }

  /**
   * Builds the statement for an update or delete. If no index can find the row, searches for it first. Changes whose
   * rows were found together are combined.
   */
  const changeSql = async (
    { steps, index, search }: StepPosition,
    step: ChangeStep,
    there: Columns,
    byBuiltInText: boolean,
  ): Promise<{ readonly sql: SqlStatement | undefined; readonly rows: number }> => {
    const { relation, change, table } = step
    const { all, generated: names, identities, uniques } = there
    const keys = keysOf(relation, there)
    const sought = buildRowSearchKey(relation, change, keys, names)
    // A row that is found by its text may share a statement that assigns all columns.
    if (change.kind === 'update' && identities.length > 0) {
      const assigned = sought === undefined ? assignedColumns(relation, change, names) : all
      if (identities.some((name) => assigned.includes(name))) await bypass.begin(table, identityOnly)
    }
    const alike =
      sought === undefined && names.size === 0 && hasAllColumns(relation, all)
        ? collectCombinableSteps(steps, index, uniques <= 1)
        : []
    if (alike.length > 1) return { sql: bulkChangesSql(alike), rows: alike.length }
    const at = sought && (await search.locate(step, sought, followingRows(steps, index, table, keys, names)))
    const wholeRows = names.size === 0 && uniques === 0 && hasAllColumns(relation, all)
    const found = at === undefined ? undefined : buildChangesByCtid(steps, index, search, at, wholeRows)
    return (
      found ?? { sql: rowChangeSql(relation, change, { keyNames: keys, generated: names, at, byBuiltInText }), rows: 1 }
    )
  }

  const workOf = async (at: StepPosition, step: InsertStep | ChangeStep, byBuiltInText: boolean): Promise<Work> => {
    const { table, relation } = step
    const there = await columnsOf(table, relation)
    const names = there.generated
    const left = step.kind === 'insert' ? step.rows : step.change.kind === 'delete' ? [] : [step.change.new]
    const computed = computedValues(relation, left, names)
    if (step.kind === 'insert')
      return { table, relation, sql: insertSql(relation, left, names), computed, rows: left.length, steps: 1 }
    const { sql, rows } = await changeSql(at, step, there, byBuiltInText)
    return { table, relation, sql, computed, rows, steps: rows }
  }

  /**
   * Builds the statement for a row that moves to another partition, and for similar moves that follow. Returns
   * undefined if the step is not a move.
   */
  const moveOf = async ({ steps, index, search }: StepPosition, step: Step): Promise<Work | undefined> => {
    const to = moveAt(steps, index)?.to
    if (to?.movedWithin === undefined || step.kind !== 'change') return undefined
    const { all: columns, generated, identities } = await columnsOf(to.movedWithin, to.relation)
    // A backend never evaluates the constant calls of a partition key again, so it could choose another partition.
    if (calls.isTracked(to.movedWithin)) return undefined
    const root = { table: to.movedWithin, columns, generated }
    const keys = keysOf(step.relation, await columnsOf(step.table, step.relation))
    const sought = buildRowSearchKey(step.relation, step.change, keys, generated)
    const at =
      sought && (await search.locate(step, sought, followingRows(steps, index, step.table, keys, generated), true))
    // The row is missing. The plain delete reports that.
    if (sought !== undefined && at === undefined) return undefined
    const moves: [Move, ...Move[]] = [{ from: step, to, at }]
    // With generated columns, each row needs its own statement so that its values can be compared.
    while (generated.size === 0 && moves.length < rowsMax) {
      const next = moveAt(steps, index + 2 * moves.length)
      if (next?.to.movedWithin !== root.table || next.from.relation !== step.relation) break
      const ctid = sought && search.known(next.from, step.table)
      if (sought !== undefined && ctid === undefined) break
      moves.push({ ...next, at: ctid })
    }
    const computed = computedValues(to.relation, to.rows, generated)
    if (identities.length > 0) await bypass.begin(root.table, identityOnly)
    const sql = movesSql(root, moves, keys)
    return { table: root.table, relation: to.relation, sql, computed, rows: moves.length, steps: 2 * moves.length }
  }

  /** Sends a statement, and resolves when the earlier statements have completed. */
  const send = async ({ table, relation, sql, computed, rows }: Work, byIndex: boolean, writer?: string) => {
    session.taint()
    await session.useOriginSettings()
    await session.joinByIndex(byIndex)
    await calls.beforeRows('change', writer)
    calls.noteChange(table)
    const owner = await asOwner.of(table, writer)
    const change = async (): Promise<void> => {
      const met = sql === undefined ? 0 : await owner.change(sql, computed)
      if (met !== rows)
        throw new AllwriteError('postgres', `a change to ${table} matched ${met} rows instead of ${rows}`)
    }
    const before = sent
    const next = change()
    // After one statement fails, all later ones fail too. Only the first error gives the cause.
    sent = before.then(() => next)
    next.catch((error: unknown) => {
      if (isHiddenWrite(error)) onHiddenWrite(relation)
    })
    sent.catch(() => undefined)
    await before
  }

  return {
    newSearch: () =>
      createRowSearch(
        async (table, { text, values }) => {
          session.taint()
          await session.useDefaultSettings()
          await session.joinByIndex(false)
          await calls.beforeRows('search')
          const owner = await asOwner.of(table)
          const found = await owner.value({
            text: `SELECT pg_catalog.json_agg(s)::pg_catalog.text FROM (${text}) AS s`,
            values,
          })
          return JSON.parse(found ?? '[]') as { index: number; at: string }[]
        },
        () => session.followsUsual,
      ),
    async run(at, step, waived) {
      await bypass.begin(step.table, waived)
      await session.useDefaultPath((await columnsOf(step.table, step.relation)).namesObjects)
      // A move would write through the partitioned table, as its owner.
      const writer = session.originSettings[writerSetting]
      const move = waived.size === 0 && writer === undefined ? await moveOf(at, step) : undefined
      const work = move ?? (await workOf(at, step, waived.has('exact-text')))
      const isDelete = step.kind === 'change' && step.change.kind === 'delete'
      // An update that assigns nothing may still have recomputed a generated column.
      if (work.sql !== undefined || work.computed.length > 0)
        await send(work, step.kind === 'change' && work.rows > 1, isDelete ? undefined : writer)
      return work.steps
    },
    done() {
      const last = sent
      sent = Promise.resolve()
      return last
    },
    forget() {
      columns.clear()
      calls.forget()
    },
  }
}
