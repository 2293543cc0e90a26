/**
 * The preview and confirmation of an undo, and the list of the rows that it skipped.
 *
 * @module
 */
import type { VNode } from 'preact'
import { useState } from 'preact/hooks'
import type { UndoReport, UndoRow, UndoSelection } from '../../../api.ts'
import { Card, Notice } from '../../components/basics.tsx'
import { Confirm, Dialog } from '../../components/dialog.tsx'
import { Table, type Column } from '../../components/table.tsx'
import { command } from '../../data/client.ts'
import { formatCount, plural } from '../../format.ts'
import { describeCounts, RowHeading, ValueChanges } from './changes.tsx'

export const describeIds = (ids: readonly string[]): string =>
  ids.length === 1 ? `transaction ${ids[0]}` : plural(ids.length, 'transaction')

const columns: readonly Column<UndoRow>[] = [
  {
    title: 'Value that was written, then value to restore',
    kind: 'main',
    cell: (row) => (
      <>
        <RowHeading row={row} />
        <ValueChanges before={row.expected} after={row.restored} />
        {row.conflict !== null && (
          <div class="row-conflict">
            <strong>Conflict: {row.conflict}.</strong>
            {row.current !== null && (
              <>
                {' '}
                It now has: <ValueChanges before={{}} after={row.current} />
              </>
            )}
          </div>
        )}
      </>
    ),
  },
]

const Rows = ({
  title,
  rows,
  total,
}: Pick<UndoReport, 'rows'> & { readonly title: string; readonly total: number }): VNode => (
  <Card title={title} note={total > rows.length ? `The first ${rows.length} of ${formatCount(total)}` : undefined}>
    <Table label={title} columns={columns} rows={rows} keyOf={(_, index) => index} pageSize={4} />
  </Card>
)

interface ConfirmProps {
  readonly selection: UndoSelection
  readonly preview: UndoReport
  readonly onDone: (result: UndoReport) => void
  readonly onClose: () => void
}

export function ConfirmUndo({ selection, preview, onDone, onClose }: ConfirmProps): VNode {
  const [skipConflicts, setSkipConflicts] = useState(false)
  const { rows, rowCount, conflicts } = preview
  return (
    <Confirm
      title={`Undo ${describeIds(selection.ids)} in ${selection.database}?`}
      confirmLabel="Undo"
      isWide
      isDestructive
      isDisabled={rowCount === 0 || (conflicts > 0 && !skipConflicts)}
      onConfirm={async () => onDone(await command('undo/run', { ...selection, skipConflicts }))}
      onClose={onClose}
    >
      <p>
        {rowCount === 0
          ? 'The undo would change no rows.'
          : `The undo changes ${plural(rowCount, 'row')} on all nodes (${describeCounts([preview])}), and keeps all other work. Writers of the affected tables wait until it has committed.`}
      </p>
      {conflicts > 0 && (
        <Notice tone="warn" title={`${plural(conflicts, 'row')} cannot be restored`}>
          <p>
            Conflicts are listed first. Either skip them, or go back and also select the later transactions that changed
            these rows.
          </p>
        </Notice>
      )}
      {/* The undo can find conflicts that the preview did not, so the choice does not depend on their number. */}
      {rowCount > 0 && (
        <label class="choice">
          <input type="checkbox" checked={skipConflicts} onChange={() => setSkipConflicts(!skipConflicts)} />
          <span>
            <strong>Skip rows that have a conflict.</strong>{' '}
            <span class="muted">Otherwise, the undo restores all rows or none.</span>
          </span>
        </label>
      )}
      {rows.length > 0 && <Rows title="Rows to restore" rows={rows} total={rowCount + conflicts} />}
    </Confirm>
  )
}

export const SkippedRows = ({
  result,
  onClose,
}: {
  readonly result: UndoReport
  readonly onClose: () => void
}): VNode => (
  <Dialog title={`The undo skipped ${plural(result.conflicts, 'row')}`} isWide onClose={onClose}>
    <Rows
      title="Skipped rows"
      rows={result.rows.filter(({ conflict }) => conflict !== null)}
      total={result.conflicts}
    />
  </Dialog>
)
