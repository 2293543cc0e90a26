/**
 * Parses captured journaled statements. They arrive as rows of `allwrite.statements`, after all other changes of their
 * transaction.
 *
 * @module
 */
import { assert } from '../../core/errors.ts'
import type { Relation, RowChange, Value } from '../../wire/pgoutput/messages.ts'
import type { ExportedRows } from '../catalog/bulk-loads.ts'
import { readEntries, type JournaledStatement } from '../catalog/ddl.ts'
import type { QualifiedName } from '../catalog/relations.ts'
import type { JournaledChange } from './schema-names.ts'

export interface CapturedStatement
  extends JournaledChange, Pick<JournaledStatement, 'replaces' | 'scans' | 'began' | 'storesNames'> {
  /** The statement's LSN. Changes at or after it follow the statement. */
  readonly at: number
  /** Present if this is a bulk load instead of a statement. */
  readonly exported?: ExportedRows
}

export const columnText = (relation: Relation, values: readonly Value[], name: string): string =>
  Buffer.from(values[relation.columns.findIndex((column) => column.name === name)] ?? []).toString('utf8')

const qualified = (table: string): QualifiedName => {
  const dot = table.indexOf('.')
  return { schema: table.slice(0, dot), name: table.slice(dot + 1) }
}

/** Yields the statements in a captured row of allwrite.statements. */
export function* statementsOf(relation: Relation, change: RowChange): Generator<CapturedStatement, void> {
  assert(change.kind === 'insert', 'a statement row is inserted')
  const entries = change.new[relation.columns.findIndex(({ name }) => name === 'entries')]
  assert(entries != null, 'a statement row has entries')
  for (const { tables, ...entry } of readEntries(Buffer.from(entries).toString('utf8')))
    yield { ...entry, tables: tables.map(qualified) }
}
