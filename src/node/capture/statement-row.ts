/**
 * Parses captured journaled statements. They arrive as rows of `allwrite.statements`, after all other changes of their
 * transaction.
 *
 * @module
 */
import { assert } from '../../core/errors.ts'
import type { Relation, RowChange } from '../../wire/pgoutput/messages.ts'
import { parseEntries } from '../catalog/ddl.ts'
import type { JournaledChange } from './schema-names.ts'

export interface CapturedStatement extends JournaledChange {
  /** The statement's LSN. Changes at or after it follow the statement. */
  readonly at: number
}

/** Returns the statements in a captured row of allwrite.statements. */
export const statementsOf = (relation: Relation, change: RowChange): readonly CapturedStatement[] => {
  assert(change.kind === 'insert', 'a statement row is inserted')
  const entries = change.new[relation.columns.findIndex(({ name }) => name === 'entries')]
  assert(entries != null, 'a statement row has entries')
  return parseEntries(Buffer.from(entries).toString('utf8')).map(({ tables, ...entry }) => ({
    ...entry,
    tables: tables.map((table) => {
      const dot = table.indexOf('.')
      return { schema: table.slice(0, dot), name: table.slice(dot + 1) }
    }),
  }))
}
