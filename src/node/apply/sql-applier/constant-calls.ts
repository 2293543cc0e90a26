/**
 * Makes the applier's backend evaluate the constant calls of indexes again if their inputs may have changed
 * (catalog/sql/apply/constant-calls.sql).
 *
 * @module
 */
import type pg from 'pg'
import type { ApplySession } from './apply-session.ts'
import { tableOf } from './row-sql.ts'

export interface ConstantCalls {
  /** Registers a table before its first row. @param inputs the result of `allwrite.folded_inputs()` */
  track(table: string, inputs: string): void
  isTracked(table: string): boolean
  /** Call before a statement on rows. A search has other settings than a change. */
  beforeRows(purpose: 'change' | 'search', writer?: string): Promise<void>
  /** Call between `beforeRows` and a change of this table's rows. */
  noteChange(table: string): void
  beforeLoad(table: string): Promise<void>
  /** Call before DDL, which may build any index. */
  beforeCommand(): Promise<void>
  /** Call for every step other than DDL, which leaves no outdated results. */
  noteStep(): void
  /** Forgets the tables, because their definitions or rows may have changed. */
  forget(): void
}

const loadSql = `SELECT allwrite.discard_folded(ARRAY[t]) FROM CAST($1 AS pg_catalog.regclass) t
  WHERE allwrite.folded_inputs(t) IS NOT NULL`

export function createConstantCalls(client: pg.Client, session: ApplySession): ConstantCalls {
  /** The tables for which the backend may keep results. */
  const tracked = new Set<string>()
  /** The tables that their calls read. */
  const read = new Set<string>()
  /** The context in which those results are valid. */
  let foldedIn: string | undefined
  /** True if the backend may have results for any table. */
  let mayHaveFolded = true

  return {
    track(table, inputs) {
      tracked.add(table)
      for (const input of JSON.parse(inputs) as { schema: string; name: string }[]) read.add(tableOf(input))
      foldedIn = undefined
    },
    isTracked: (table) => tracked.has(table),
    async beforeRows(purpose, writer) {
      if (tracked.size === 0) return
      const context = JSON.stringify([purpose, writer, session.originSettings])
      if (context !== foldedIn) await client.query('SELECT allwrite.discard_folded($1)', [[...tracked]])
      foldedIn = context
    },
    noteChange(table) {
      if (read.has(table)) foldedIn = undefined
    },
    async beforeLoad(table) {
      await client.query(loadSql, [table])
    },
    async beforeCommand() {
      if (mayHaveFolded) await client.query('SELECT allwrite.discard_all_folded()')
      mayHaveFolded = false
    },
    noteStep() {
      mayHaveFolded = true
    },
    forget() {
      tracked.clear()
      read.clear()
    },
  }
}
