/**
 * The undo workflow: search for transactions, select some, preview and confirm. The selection outlasts a search in the
 * same database, so that the user can add the later transactions that conflict with it.
 *
 * @module
 */
import type { VNode } from 'preact'
import { useEffect, useState } from 'preact/hooks'
import type { FoundTransactions, Timeline, UndoReport } from '../../../api.ts'
import { Card, Notice, Skeleton } from '../../components/basics.tsx'
import { ErrorNotice, showToast } from '../../components/feedback.tsx'
import { Icon } from '../../components/icon.tsx'
import { command } from '../../data/client.ts'
import { useTask } from '../../data/hooks.ts'
import { formatTime, plural } from '../../format.ts'
import { describeCounts } from './changes.tsx'
import { initialFilters, SearchForm, searchOf, type Filters } from './search-form.tsx'
import type { Scope } from './table-picker.tsx'
import { TimelineCard } from './timeline.tsx'
import { TransactionList } from './transactions.tsx'
import { ConfirmUndo, describeIds, SkippedRows } from './undo-dialogs.tsx'

interface SelectionProps {
  readonly ids: readonly string[]
  readonly isBusy: boolean
  readonly onClear: () => void
  readonly onPreview: () => void
}

const Selection = ({ ids, isBusy, onClear, onPreview }: SelectionProps): VNode => (
  <div class="toolbar selection">
    <p role="status" class="muted">
      {ids.length === 0 ? 'Select the transactions to undo.' : `${ids.length} selected: ${ids.join(', ')}`}
    </p>
    <button type="button" class="button quiet" aria-disabled={ids.length === 0} onClick={onClear}>
      Clear
    </button>
    <button
      type="button"
      class="button primary"
      aria-disabled={isBusy || ids.length === 0}
      onClick={() => isBusy || ids.length === 0 || onPreview()}
    >
      <Icon name={isBusy ? 'busy' : 'undo'} />
      Preview undo…
    </button>
  </div>
)

function SkippedNotice({ result }: { readonly result: UndoReport }): VNode {
  const [isOpen, setOpen] = useState(false)
  const show = (
    <button type="button" class="button small" onClick={() => setOpen(true)}>
      Show skipped rows
    </button>
  )
  return (
    <>
      <Notice tone="warn" title={`The last undo skipped ${plural(result.conflicts, 'row')}`} action={show} />
      {isOpen && <SkippedRows result={result} onClose={() => setOpen(false)} />}
    </>
  )
}

const describeFound = ({ transactions, hasMore }: FoundTransactions): string =>
  `${hasMore ? 'The first ' : ''}${plural(transactions.length, 'transaction')}`

interface Props {
  readonly timeline: Timeline
  readonly databases: readonly string[]
  readonly initialScope: Scope
}

export function Undo({ timeline, databases, initialScope }: Props): VNode {
  const nowMs = timeline.now.time
  const [filters, setFilters] = useState(initialFilters(initialScope, nowMs))
  const [period, setPeriod] = useState({ fromMs: nowMs, toMs: nowMs })
  const [ids, setIds] = useState<readonly string[]>([])
  const [lastResult, setLastResult] = useState<UndoReport>()
  const found = useTask<FoundTransactions>()
  const preview = useTask<UndoReport>()
  const selection = { database: filters.database, ids }

  const search = (): void => {
    const request = searchOf(filters, nowMs)
    setPeriod({ fromMs: request.since ?? 0, toMs: Math.min(request.until ?? nowMs, nowMs) })
    found.run(() => command('undo/search', request))
  }
  useEffect(search, [])
  // The user can confirm only the selection that was previewed.
  const select = (selected: readonly string[]): void => {
    setIds(selected)
    preview.reset()
  }
  const toggle = (id: string): void => select(ids.includes(id) ? ids.filter((one) => one !== id) : [...ids, id])
  const changeFilters = (changed: Filters): void => {
    setFilters(changed)
    if (changed.database === filters.database) return
    select([])
    found.reset()
  }
  const finish = (result: UndoReport): void => {
    const skipped = result.conflicts > 0 ? `, ${plural(result.conflicts, 'row')} skipped` : ''
    showToast(
      result.conflicts > 0 ? 'warn' : 'good',
      `Undid ${describeIds(ids)}: ${describeCounts([result]).toLowerCase()}${skipped}`,
    )
    setLastResult(result)
    select([])
    search()
  }
  return (
    <>
      <TimelineCard
        timeline={timeline}
        search={{ ...period, largest: found.result?.largest, selectedIds: ids, onToggle: toggle }}
      />
      <Card
        title="Undo transactions"
        note={found.result && `${describeFound(found.result)} up to ${formatTime(period.toMs)}`}
      >
        <div class="card-body stack">
          <SearchForm
            databases={databases}
            filters={filters}
            isBusy={found.isBusy}
            onChange={changeFilters}
            onSubmit={search}
          />
          <ErrorNotice error={found.error} />
          <ErrorNotice error={preview.error} />
          {lastResult !== undefined && lastResult.conflicts > 0 && <SkippedNotice result={lastResult} />}
        </div>
        <Selection
          ids={ids}
          isBusy={preview.isBusy}
          onClear={() => select([])}
          onPreview={() => preview.run(() => command('undo/preview', selection))}
        />
        {found.isBusy && <Skeleton />}
        {found.result && (
          <TransactionList transactions={found.result.transactions} selectedIds={ids} onToggle={toggle} />
        )}
      </Card>
      {preview.result && (
        <ConfirmUndo selection={selection} preview={preview.result} onDone={finish} onClose={preview.reset} />
      )}
    </>
  )
}
