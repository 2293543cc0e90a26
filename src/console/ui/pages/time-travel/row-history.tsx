/**
 * Looks up the changes to one row by its primary key.
 *
 * @module
 */
import type { VNode } from 'preact'
import { useState } from 'preact/hooks'
import type { RowHistory, RowVersion } from '../../../api.ts'
import { Card, Empty } from '../../components/basics.tsx'
import { ErrorNotice } from '../../components/feedback.tsx'
import { Icon } from '../../components/icon.tsx'
import { Field } from '../../components/inputs.tsx'
import { Table, type Column } from '../../components/table.tsx'
import { command } from '../../data/client.ts'
import { useTask } from '../../data/hooks.ts'
import { formatCount, plural } from '../../format.ts'
import { authorColumns, ChangeBadge, ValueChanges } from './changes.tsx'
import { TablePicker, useTables, type Scope } from './table-picker.tsx'

const columns: readonly Column<RowVersion>[] = [
  ...authorColumns,
  { title: 'Change', cell: ({ change }) => <ChangeBadge change={change} /> },
  { title: 'Values', kind: 'main', cell: ({ before, after }) => <ValueChanges before={before} after={after} /> },
]

const describeHistory = ({ versions, total }: RowHistory): string =>
  total > versions.length ? `The newest ${versions.length} of ${formatCount(total)} changes` : plural(total, 'change')

interface Props {
  readonly databases: readonly string[]
  readonly initialScope: Scope
}

export function RowHistoryCard({ databases, initialScope }: Props): VNode {
  const [scope, setScope] = useState(initialScope)
  const [values, setValues] = useState<Readonly<Record<number, string>>>({})
  const { isBusy, result, error, run, reset } = useTask<RowHistory>()
  const tables = useTables(scope)
  const table = scope.table.trim()
  const key = tables.find(({ name }) => name === table || name === `public.${table}`)?.key ?? []
  const labels = key.length === 0 ? ['Primary key'] : key.map((column) => `Primary key: ${column}`)
  return (
    <Card title="Row history" note={result === undefined ? 'Within the backtrack window' : describeHistory(result)}>
      <div class="card-body stack">
        <form
          class="form-row"
          onSubmit={(event) => {
            event.preventDefault()
            if (!isBusy)
              run(() =>
                command('row-history', {
                  database: scope.database,
                  table,
                  key: labels.map((_, index) => values[index] ?? ''),
                }),
              )
          }}
        >
          <TablePicker
            databases={databases}
            tables={tables}
            scope={scope}
            isTableRequired
            onChange={(changed) => {
              setScope(changed)
              reset()
            }}
          />
          {labels.map((label, index) => (
            <Field key={index} label={label}>
              <input
                autocomplete="off"
                value={values[index] ?? ''}
                onInput={(event) => {
                  setValues({ ...values, [index]: event.currentTarget.value })
                  reset()
                }}
              />
            </Field>
          ))}
          <button type="submit" class="button" aria-disabled={isBusy}>
            <Icon name={isBusy ? 'busy' : 'search'} />
            Look up
          </button>
        </form>
        <ErrorNotice error={error} />
      </div>
      {result?.total === 0 && (
        <Empty icon="history" title="No changes">
          <p>No row with this key has changed within the backtrack window.</p>
        </Empty>
      )}
      {result !== undefined && result.total > 0 && (
        <Table label="Row history" columns={columns} rows={result.versions} keyOf={(_, index) => index} pageSize={10} />
      )}
    </Card>
  )
}
