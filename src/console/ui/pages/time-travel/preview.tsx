/**
 * The preview of a backtrack, and the confirmation that runs exactly the previewed request.
 *
 * @module
 */
import type { VNode } from 'preact'
import type { BacktrackPreview, BacktrackRequest, RowDifference } from '../../../api.ts'
import { Card, Notice } from '../../components/basics.tsx'
import { Confirm } from '../../components/dialog.tsx'
import { showToast } from '../../components/feedback.tsx'
import { Table, type Column } from '../../components/table.tsx'
import { command } from '../../data/client.ts'
import { formatCount, plural } from '../../format.ts'
import { authorColumns, describeCounts, RowHeading, ValueChanges } from './changes.tsx'

export interface Plan {
  readonly request: BacktrackRequest
  readonly preview: BacktrackPreview
  /** True if the plan reverses an earlier backtrack. */
  readonly isUndo: boolean
}

export const describeScope = ({ database, table }: BacktrackRequest): string =>
  `${table ?? 'all tables'} in ${database}`

const differenceColumns: readonly Column<RowDifference>[] = [
  {
    title: 'Change that the backtrack makes',
    kind: 'main',
    cell: (row) => (
      <>
        <RowHeading row={row} />
        <ValueChanges before={row.current} after={row.restored} />
      </>
    ),
  },
]

interface PreviewProps {
  readonly preview: BacktrackPreview
  /** Previews a backtrack to a later position instead. */
  readonly onPosition: (position: number) => void
}

export function Preview({
  preview: { transactions, transactionCount, rows, rowCount },
  onPosition,
}: PreviewProps): VNode {
  const columns: readonly Column<BacktrackPreview['transactions'][number]>[] = [
    ...authorColumns,
    {
      title: 'Changes',
      kind: 'main',
      cell: (change) => (
        <>
          {change.table}
          <small>{describeCounts([change])}</small>
        </>
      ),
    },
    {
      title: 'Actions',
      kind: 'actions',
      cell: ({ position }) => (
        <button
          type="button"
          class="button small"
          aria-label={`Preview from position ${position}`}
          title="Preview undoing this transaction and all later ones"
          onClick={() => onPosition(position - 1)}
        >
          From here
        </button>
      ),
    },
  ]
  return (
    <div class="columns top">
      <Card
        title="Transactions to undo"
        note={transactionCount > transactions.length ? `The newest ${transactions.length} changes` : 'Newest first'}
      >
        <Table
          label="Transactions to undo"
          columns={columns}
          rows={transactions}
          keyOf={(_, index) => index}
          pageSize={8}
        />
      </Card>
      <Card
        title="Row differences"
        note={
          rowCount > rows.length
            ? `The first ${rows.length} of ${formatCount(rowCount)}`
            : 'Current value, then restored value'
        }
      >
        <Table
          label="Row differences"
          columns={differenceColumns}
          rows={rows}
          keyOf={(_, index) => index}
          pageSize={8}
        />
      </Card>
    </div>
  )
}

interface ConfirmProps {
  readonly plan: Plan
  readonly onDone: () => void
  readonly onClose: () => void
}

export function ConfirmBacktrack({ plan: { request, preview, isUndo }, onDone, onClose }: ConfirmProps): VNode {
  const run = async (): Promise<void> => {
    const { tables } = await command('backtrack/run', request)
    showToast(
      'good',
      `${isUndo ? 'Undid the backtrack of' : 'Backtracked'} ${describeScope(request)}: ${describeCounts(tables).toLowerCase()}`,
    )
    onDone()
  }
  return (
    <Confirm
      title={`${isUndo ? 'Undo the backtrack of' : 'Backtrack'} ${describeScope(request)}?`}
      confirmLabel={isUndo ? 'Undo backtrack' : 'Backtrack'}
      isDestructive
      onConfirm={run}
      onClose={onClose}
    >
      <p>
        This returns {plural(preview.rowCount, 'row')} to the state at position {request.position}, on all nodes.
        Writers of the affected tables wait until it has committed. You can undo it afterwards.
      </p>
      <Notice tone="warn" title="All later commits to these tables are undone">
        <p>
          This includes commits that were made after the preview. To keep later commits, use “Undo transactions”
          instead.
        </p>
      </Notice>
    </Confirm>
  )
}
