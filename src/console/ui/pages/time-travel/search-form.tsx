/**
 * The filters of a search for transactions.
 *
 * @module
 */
import type { VNode } from 'preact'
import type { ChangeKind, TransactionSearch } from '../../../api.ts'
import { Icon } from '../../components/icon.tsx'
import { Field, Select } from '../../components/inputs.tsx'
import { formatTimeInput } from '../../format.ts'
import { TablePicker, useTables, type Scope } from './table-picker.tsx'
import { kindLabels } from './transactions.tsx'

export interface Filters extends Scope {
  readonly role: string
  readonly kind: ChangeKind | ''
  readonly sort: TransactionSearch['sort']
  /** A number of minutes before now, `window` or `custom`. */
  readonly period: string
  /** The local times of a custom period. */
  readonly from: string
  readonly to: string
}

const choices = {
  kind: [['', 'Any'], ...Object.entries(kindLabels)],
  period: [
    ['15', 'Last 15 minutes'],
    ['60', 'Last hour'],
    ['360', 'Last 6 hours'],
    ['window', 'Whole window'],
    ['custom', 'Custom'],
  ],
  sort: [
    ['largest', 'Largest first'],
    ['newest', 'Newest first'],
    ['oldest', 'Oldest first'],
  ],
} as const

const minuteMs = 60_000
/** The first search runs when the page opens, and its cost grows with the period. */
const initialMinutes = 15

export const initialFilters = (scope: Scope, nowMs: number): Filters => ({
  ...scope,
  role: '',
  kind: '',
  sort: 'largest',
  period: String(initialMinutes),
  from: formatTimeInput(nowMs - initialMinutes * minuteMs),
  to: formatTimeInput(nowMs),
})

function periodOf({ period, from, to }: Filters, nowMs: number): Pick<TransactionSearch, 'since' | 'until'> {
  // The period includes the whole of its last second.
  if (period === 'custom') return { since: new Date(from).getTime(), until: new Date(to).getTime() + 999 }
  return period === 'window' ? {} : { since: nowMs - Number(period) * minuteMs }
}

export function searchOf(filters: Filters, nowMs: number): TransactionSearch {
  const { database, table, role, kind, sort } = filters
  return {
    database,
    table: table.trim() || undefined,
    role,
    kind: kind || undefined,
    sort,
    ...periodOf(filters, nowMs),
  }
}

interface Props {
  readonly databases: readonly string[]
  readonly filters: Filters
  readonly isBusy: boolean
  readonly onChange: (filters: Filters) => void
  readonly onSubmit: () => void
}

export function SearchForm({ databases, filters, isBusy, onChange, onSubmit }: Props): VNode {
  const choice = (label: string, name: keyof typeof choices): VNode => (
    <Field label={label}>
      <Select
        label={label}
        options={choices[name]}
        value={filters[name]}
        onChange={(value) => onChange({ ...filters, [name]: value })}
      />
    </Field>
  )
  const time = (label: string, name: 'from' | 'to'): VNode | false =>
    filters.period === 'custom' && (
      <Field label={label}>
        <input
          type="datetime-local"
          required
          step={1}
          value={filters[name]}
          onInput={(event) => onChange({ ...filters, [name]: event.currentTarget.value })}
        />
      </Field>
    )
  return (
    <form
      class="form-row filters"
      onSubmit={(event) => {
        event.preventDefault()
        if (!isBusy) onSubmit()
      }}
    >
      <TablePicker
        databases={databases}
        tables={useTables(filters)}
        scope={filters}
        onChange={(scope) => onChange({ ...filters, ...scope })}
      />
      <Field label="Role">
        <input
          placeholder="All roles"
          autocomplete="off"
          autocapitalize="none"
          spellcheck={false}
          value={filters.role}
          onInput={(event) => onChange({ ...filters, role: event.currentTarget.value })}
        />
      </Field>
      {choice('Kind', 'kind')}
      {choice('Order', 'sort')}
      {choice('Period', 'period')}
      {time('From (local time)', 'from')}
      {time('To (local time)', 'to')}
      <button type="submit" class="button" aria-disabled={isBusy}>
        <Icon name={isBusy ? 'busy' : 'search'} />
        Search
      </button>
    </form>
  )
}
