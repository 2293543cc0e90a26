/**
 * The list of the transactions that a search has found, from which the user selects those to undo.
 *
 * @module
 */
import type { VNode } from 'preact'
import type { ChangeKind, TransactionInfo } from '../../../api.ts'
import { Badge, Empty, Meter } from '../../components/basics.tsx'
import { Table, type Column } from '../../components/table.tsx'
import { formatCount } from '../../format.ts'
import { authorColumns, describeCounts } from './changes.tsx'

export const kindLabels: Readonly<Record<ChangeKind, string>> = {
  insert: 'Insert',
  update: 'Update',
  delete: 'Delete',
  truncate: 'Truncate',
  ddl: 'DDL',
  'large object': 'Large object',
}

const obstacleOf = ({ kinds }: TransactionInfo): ChangeKind | undefined =>
  kinds.find((kind): kind is ChangeKind => !['insert', 'update', 'delete', 'undo'].includes(kind))

/** False if the server is certain to reject an undo of the transaction. */
export const canUndo = (transaction: TransactionInfo): boolean => obstacleOf(transaction) === undefined

export const describeTables = ({ tables, tableCount }: TransactionInfo): string =>
  tables.join(', ') + (tableCount > tables.length ? ` and ${formatCount(tableCount - tables.length)} more` : '')

interface Props {
  readonly transactions: readonly TransactionInfo[]
  readonly selectedIds: readonly string[]
  readonly onToggle: (id: string) => void
}

export function TransactionList({ transactions, selectedIds, onToggle }: Props): VNode {
  if (transactions.length === 0) {
    return (
      <Empty icon="search" title="No transactions match">
        <p>Choose a longer period, or remove a filter.</p>
      </Empty>
    )
  }
  const changes = (transaction: TransactionInfo): VNode => {
    const { id, ddl, rowCount } = transaction
    const obstacle = obstacleOf(transaction)
    return (
      <label class="choice">
        <input
          type="checkbox"
          aria-label={`Select transaction ${id}`}
          checked={selectedIds.includes(id)}
          disabled={obstacle !== undefined}
          onChange={() => onToggle(id)}
        />
        <span>
          {describeTables(transaction)} {transaction.kinds.includes('undo') && <Badge tone="accent">Undo</Badge>}
          {obstacle && <Badge>{kindLabels[obstacle]}: cannot be undone</Badge>}
          {rowCount > 0 && <small>{describeCounts([transaction])}</small>}
          {ddl !== null && (
            <small>
              <code>{ddl}</code>
            </small>
          )}
        </span>
      </label>
    )
  }
  const mostRows = Math.max(1, ...transactions.map(({ rowCount }) => rowCount))
  const columns: readonly Column<TransactionInfo>[] = [
    { title: 'Changes', kind: 'main', cell: changes },
    ...authorColumns,
    {
      title: 'Rows',
      kind: 'number',
      cell: ({ rowCount }) => (
        <>
          {formatCount(rowCount)}
          <Meter share={rowCount / mostRows} />
        </>
      ),
    },
  ]
  return <Table label="Transactions" columns={columns} rows={transactions} keyOf={({ id }) => id} pageSize={8} />
}
