/**
 * Shows row changes: their kind, their counts, and the old and new value of each column.
 *
 * @module
 */
import type { VNode } from 'preact'
import type { Author, RowCounts, RowDifference, RowValues } from '../../../api.ts'
import { Badge } from '../../components/basics.tsx'
import { Icon } from '../../components/icon.tsx'
import type { Column } from '../../components/table.tsx'
import { capitalize, formatCount, formatTime, unknown } from '../../format.ts'

const changeTones = { insert: 'good', update: 'accent', delete: 'bad' } as const

export const ChangeBadge = ({ change }: { readonly change: RowDifference['action'] }): VNode => (
  <Badge tone={changeTones[change]}>{capitalize(change)}</Badge>
)

/** Names a row, and the change that a backtrack or an undo makes to it. */
export const RowHeading = ({
  row: { action, table, key },
}: {
  readonly row: Pick<RowDifference, 'action' | 'table' | 'key'>
}): VNode => (
  <>
    <ChangeBadge change={action} /> {table}{' '}
    {Object.keys(key).length > 0 && (
      <code class="muted">
        ({Object.keys(key).join(', ')})=({Object.values(key).join(', ')})
      </code>
    )}
  </>
)

/** Sums the counts as text, such as `2 inserted, 40 updated`. */
export function describeCounts(counts: readonly Omit<RowCounts, 'table'>[]): string {
  const parts = (['inserted', 'updated', 'deleted'] as const).flatMap((kind) => {
    const sum = counts.reduce((total, count) => total + count[kind], 0)
    return sum === 0 ? [] : [`${formatCount(sum)} ${kind}`]
  })
  return parts.length === 0 ? 'No rows' : parts.join(', ')
}

export const authorColumns: readonly Column<Author & { readonly id?: string }>[] = [
  {
    title: 'Time',
    cell: ({ time, position, id }) => (
      <>
        <span class="nowrap">{time === null ? unknown : formatTime(time)}</span>
        <small>Position {id ?? position}</small>
      </>
    ),
  },
  {
    title: 'Role',
    cell: ({ role, node }) => (
      <>
        <span class="clip">{role ?? unknown}</span>
        <small>on {node}</small>
      </>
    ),
  },
]

/** NULL and the empty string are set in italics, so that they differ from the texts `NULL` and `empty`. */
const showValue = (value: string | null | undefined): VNode | string =>
  value ? value : <em>{value === '' ? 'empty' : 'NULL'}</em>

interface Props {
  /** Null for an insert. For an update, only the columns that change. */
  readonly before: RowValues | null
  /** Null for a delete. */
  readonly after: RowValues | null
}

export function ValueChanges({ before, after }: Props): VNode {
  return (
    <dl class="changes">
      {Object.keys({ ...after, ...before }).flatMap((column) => {
        const hasOld = before !== null && Object.hasOwn(before, column)
        const hasNew = after !== null && Object.hasOwn(after, column)
        const NewValue = before === null || hasOld ? 'ins' : 'span'
        return [
          <dt key={column}>{column}</dt>,
          <dd key={`\0${column}`}>
            {hasOld && <del>{showValue(before[column])}</del>}
            {hasOld && hasNew && <Icon name="right" />}
            {hasNew && <NewValue>{showValue(after[column])}</NewValue>}
          </dd>,
        ]
      })}
    </dl>
  )
}
