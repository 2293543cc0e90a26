/**
 * The fields that choose a database and a table. The server searches the table names, so their number does not matter.
 *
 * @module
 */
import type { VNode } from 'preact'
import { useId } from 'preact/hooks'
import type { TableInfo } from '../../../api.ts'
import { Field, Select } from '../../components/inputs.tsx'
import { useQuery } from '../../data/hooks.ts'

export interface Scope {
  readonly database: string
  /** As the user typed it. Empty means all tables. */
  readonly table: string
}

/** Returns the tables whose name contains the typed text. */
export const useTables = ({ database, table }: Scope): readonly TableInfo[] =>
  useQuery('tables', { database, search: table.trim() }, null).data?.tables ?? []

interface Props {
  readonly databases: readonly string[]
  readonly tables: readonly TableInfo[]
  readonly scope: Scope
  readonly onChange: (scope: Scope) => void
  readonly isTableRequired?: boolean
}

export function TablePicker({ databases, tables, scope, onChange, isTableRequired = false }: Props): VNode {
  const listId = useId()
  return (
    <>
      <Field label="Database">
        <Select
          label="Database"
          options={databases.map((name) => [name, name])}
          value={scope.database}
          onChange={(database) => onChange({ database, table: '' })}
        />
      </Field>
      <Field label="Table">
        <input
          list={listId}
          required={isTableRequired}
          placeholder={isTableRequired ? 'Search tables' : 'All tables'}
          autocomplete="off"
          autocapitalize="none"
          spellcheck={false}
          value={scope.table}
          onInput={(event) => onChange({ ...scope, table: event.currentTarget.value })}
        />
      </Field>
      <datalist id={listId}>
        {tables.map(({ name }) => (
          <option key={name} value={name} />
        ))}
      </datalist>
    </>
  )
}
