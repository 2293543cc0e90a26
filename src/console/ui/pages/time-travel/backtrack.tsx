/**
 * The backtrack workflow: choose a point and tables, preview, confirm, and undo. Any change to the form discards the
 * preview, so the user can confirm only what the page shows.
 *
 * @module
 */
import type { VNode } from 'preact'
import { useState } from 'preact/hooks'
import type { BacktrackResult, PreviewRequest, Timeline } from '../../../api.ts'
import { Card, Command, Notice } from '../../components/basics.tsx'
import { ErrorNotice } from '../../components/feedback.tsx'
import { Icon } from '../../components/icon.tsx'
import { Field, Select } from '../../components/inputs.tsx'
import { Table, type Column } from '../../components/table.tsx'
import { command, isAdmin } from '../../data/client.ts'
import { useTask } from '../../data/hooks.ts'
import { formatDuration, formatTime, formatTimeInput, plural } from '../../format.ts'
import { describeCounts } from './changes.tsx'
import { ConfirmBacktrack, Preview, type Plan } from './preview.tsx'
import { TablePicker, useTables, type Scope } from './table-picker.tsx'
import { TimelineCard } from './timeline.tsx'

interface Form extends Scope {
  readonly by: 'time' | 'position'
  /** The text of the time or position field. */
  readonly target: string
}

const targetKinds = [
  ['time', 'Time'],
  ['position', 'Journal position'],
] as const

/** The ages that have a shortcut, if the backtrack window covers them, ms. */
const shortcutAgesMs = [10_000, 60_000, 300_000, 3_600_000]

function requestOf({ database, table, by, target }: Form): PreviewRequest {
  return {
    database,
    ...(table.trim() !== '' && { table: table.trim() }),
    target: by === 'time' ? { time: new Date(target).getTime() } : { position: Number(target) },
  }
}

/** Explains how to reach a point that a backtrack cannot reach. */
function OutsideWindow({ timeline, ms }: { readonly timeline: Timeline; readonly ms: number }): VNode {
  if (!timeline.restorable.some(({ from, to }) => from.time <= ms && ms <= to.time)) {
    return (
      <Notice tone="warn" title={`${formatTime(ms)} cannot be reached`}>
        <p>It is outside the backtrack window, and no backup covers it.</p>
      </Notice>
    )
  }
  return (
    <Notice tone="accent" icon="backup" title={`${formatTime(ms)} can be restored from a backup`}>
      <p>
        It is outside the backtrack window. This command restores it as a separate cluster. PLACE is the backup
        destination.
      </p>
      <Command text={`allwrite restore --from PLACE --to restored --time ${new Date(ms).toISOString()}`} />
    </Notice>
  )
}

interface FormProps {
  readonly databases: readonly string[]
  readonly form: Form
  readonly isBusy: boolean
  readonly onChange: (form: Form) => void
  readonly onSubmit: () => void
}

function TargetForm({ databases, form, isBusy, onChange, onSubmit }: FormProps): VNode {
  const target = { required: true, step: 1, value: form.target }
  return (
    <form
      class="form-row"
      onSubmit={(event) => {
        event.preventDefault()
        if (!isBusy) onSubmit()
      }}
    >
      <TablePicker
        databases={databases}
        tables={useTables(form)}
        scope={form}
        onChange={(scope) => onChange({ ...form, ...scope })}
      />
      <Field label="Return to">
        <Select
          label="Return to"
          options={targetKinds}
          value={form.by}
          onChange={(by) => onChange({ ...form, by: by as Form['by'], target: '' })}
        />
      </Field>
      {form.by === 'time' ? (
        <Field key="time" label="Local time">
          <input
            type="datetime-local"
            {...target}
            onInput={(event) => onChange({ ...form, target: event.currentTarget.value })}
          />
        </Field>
      ) : (
        <Field key="position" label="Position">
          <input
            type="number"
            min={0}
            {...target}
            onInput={(event) => onChange({ ...form, target: event.currentTarget.value })}
          />
        </Field>
      )}
      <button type="submit" class="button primary" aria-disabled={isBusy}>
        <Icon name={isBusy ? 'busy' : 'search'} />
        Preview
      </button>
    </form>
  )
}

function RecentBacktracks({
  backtracks,
  onUndo,
}: Pick<Timeline, 'backtracks'> & { readonly onUndo: (backtrack: BacktrackResult, position: number) => void }): VNode {
  const columns: readonly Column<BacktrackResult>[] = [
    { title: 'Time', cell: ({ time }) => formatTime(time) },
    { title: 'Tables', kind: 'main', cell: ({ table = 'All tables', database }) => `${table} in ${database}` },
    { title: 'To position', kind: 'number', cell: ({ position }) => position },
    { title: 'Rows', cell: ({ tables }) => describeCounts(tables) },
    {
      title: 'Actions',
      kind: 'actions',
      cell: (backtrack) => {
        const { undoPosition } = backtrack
        if (undoPosition === null || !isAdmin()) return null
        return (
          <button type="button" class="button small" onClick={() => onUndo(backtrack, undoPosition)}>
            <Icon name="undo" />
            Undo
          </button>
        )
      },
    },
  ]
  return (
    <Card title="Recent backtracks" note="Run from this machine’s console">
      <Table label="Recent backtracks" columns={columns} rows={backtracks} keyOf={({ time }) => time} pageSize={5} />
    </Card>
  )
}

interface Props {
  readonly timeline: Timeline
  readonly databases: readonly string[]
  readonly initialScope: Scope
  readonly onBacktracked: () => void
}

export function Backtrack({ timeline, databases, initialScope, onBacktracked }: Props): VNode {
  const [form, setForm] = useState<Form>({ ...initialScope, by: 'time', target: '' })
  const [isConfirming, setConfirming] = useState(false)
  const { isBusy, result: plan, error, run, reset } = useTask<Plan>()
  const change = (changed: Form): void => {
    setForm(changed)
    setConfirming(false)
    reset()
  }
  const preview = (wanted: Form, isUndo = false): void => {
    setForm(wanted)
    setConfirming(isUndo)
    const { target, ...scope } = requestOf(wanted)
    run(async () => {
      const result = await command('backtrack/preview', { ...scope, target })
      return { request: { ...scope, position: result.position }, preview: result, isUndo }
    })
  }
  const previewAt = (position: number | string): void => preview({ ...form, by: 'position', target: String(position) })

  const chosenMs = form.by === 'time' && form.target !== '' ? new Date(form.target).getTime() : undefined
  const isOutside = chosenMs !== undefined && chosenMs < (timeline.backtrack?.earliest?.time ?? Infinity)
  const canBacktrack = timeline.backtrack !== null && isAdmin()
  // If the target precedes a schema change, the error's hint names the earliest position that works.
  const suggested = /position (\d+) or later/.exec(error?.hint ?? '')?.[1]
  const suggestion = suggested !== undefined && (
    <button type="button" class="button small" onClick={() => previewAt(suggested)}>
      Use position {suggested}
    </button>
  )
  const shortcuts = shortcutAgesMs
    .filter((ageMs) => timeline.now.time - ageMs > (timeline.backtrack?.earliest?.time ?? Infinity))
    .map((ageMs) => (
      <button
        key={ageMs}
        type="button"
        class="button small"
        onClick={() => preview({ ...form, by: 'time', target: formatTimeInput(timeline.now.time - ageMs) })}
      >
        {formatDuration(ageMs)} ago
      </button>
    ))
  const confirm = (
    <button type="button" class="button danger" onClick={() => setConfirming(true)}>
      <Icon name="history" />
      Backtrack…
    </button>
  )
  return (
    <>
      <TimelineCard
        timeline={timeline}
        chosenMs={chosenMs}
        onChoose={(ms) => change({ ...form, by: 'time', target: formatTimeInput(ms) })}
      />
      <Card
        title="Backtrack"
        actions={
          canBacktrack &&
          shortcuts.length > 0 && (
            <div class="toolbar" role="group" aria-label="Preview a recent point">
              {shortcuts}
            </div>
          )
        }
      >
        <div class="card-body stack">
          {canBacktrack && (
            <TargetForm
              databases={databases}
              form={form}
              isBusy={isBusy}
              onChange={change}
              onSubmit={() => preview(form)}
            />
          )}
          {timeline.backtrack === null && (
            <Notice tone="neutral" title="Undo, backtrack and row history are off">
              <p>To keep old row versions, start the cluster with a backtrack window on every machine.</p>
              <Command text="allwrite up --backtrack-window 24h" />
            </Notice>
          )}
          {timeline.backtrack !== null && !isAdmin() && (
            <Notice
              tone="neutral"
              icon="lock"
              title="Only superusers can backtrack, undo transactions or look up row values"
            />
          )}
          {isOutside && plan === undefined && error === undefined && (
            <OutsideWindow timeline={timeline} ms={chosenMs} />
          )}
          <ErrorNotice error={error} action={suggestion} />
          <div role="status" class="optional">
            {plan?.preview.rowCount === 0 && (
              <Notice tone="neutral" title="Nothing to undo">
                <p>The rows are the same as at position {plan.request.position}.</p>
              </Notice>
            )}
            {plan !== undefined && plan.preview.rowCount > 0 && (
              <Notice
                tone="accent"
                icon="history"
                title={`A backtrack to position ${plan.request.position} would change ${plural(plan.preview.rowCount, 'row')}`}
                action={confirm}
              >
                <p>
                  It undoes changes to {plural(plan.preview.tables.length, 'table')}. Check the transactions and rows
                  below.
                </p>
              </Notice>
            )}
          </div>
        </div>
      </Card>
      {plan !== undefined && plan.preview.rowCount > 0 && (
        <>
          <Preview key={plan.request.position} preview={plan.preview} onPosition={previewAt} />
          {isConfirming && (
            <ConfirmBacktrack
              plan={plan}
              onClose={() => setConfirming(false)}
              onDone={() => {
                reset()
                onBacktracked()
              }}
            />
          )}
        </>
      )}
      {timeline.backtracks.length > 0 && (
        <RecentBacktracks
          backtracks={timeline.backtracks}
          onUndo={({ database, table = '' }, position) =>
            preview({ database, table, by: 'position', target: String(position) }, true)
          }
        />
      )}
    </>
  )
}
