/**
 * The timeline of the backtrack window, the restorable periods and the base backups. For a backtrack, a slider on it
 * chooses a point. For an undo, it also shows the large transactions that a search has found.
 *
 * @module
 */
import type { VNode } from 'preact'
import { useState } from 'preact/hooks'
import type { Timeline, TransactionInfo } from '../../../api.ts'
import { Card } from '../../components/basics.tsx'
import { Segmented } from '../../components/inputs.tsx'
import { formatClock, formatDate, formatDuration, formatPeriod, formatTime, plural } from '../../format.ts'
import { describeCounts } from './changes.tsx'
import { canUndo, describeTables } from './transactions.tsx'

const spanMsMin = 60_000
const dayMs = 86_400_000
const tickShares = [0, 0.25, 0.5, 0.75]

/** The result of a search for transactions. */
interface Search {
  readonly fromMs: number
  readonly toMs: number
  /** Largest first. Undefined unless the search has succeeded. */
  readonly largest: readonly TransactionInfo[] | undefined
  readonly selectedIds: readonly string[]
  readonly onToggle: (id: string) => void
}

interface Props {
  readonly timeline: Timeline
  readonly search?: Search
  readonly chosenMs?: number | undefined
  /** If absent, there is no slider. */
  readonly onChoose?: (ms: number) => void
}

/** Returns the periods that the timeline can show, shortest first. */
function zoomsOf(
  { now, backups, restorable, backtrack }: Timeline,
  search: Search | undefined,
): { label: string; fromMs: number; toMs: number }[] {
  const earliestMs = backtrack?.earliest?.time ?? Infinity
  const oldestMs = Math.min(backups[0]?.time ?? Infinity, restorable[0]?.from.time ?? Infinity)
  return [
    search !== undefined && search.fromMs > earliestMs && { label: 'Search', fromMs: search.fromMs, toMs: search.toMs },
    earliestMs < Infinity && { label: 'Backtrack window', fromMs: earliestMs, toMs: now.time },
    oldestMs < earliestMs && { label: 'All backups', fromMs: oldestMs, toMs: now.time },
  ].filter((zoom) => zoom !== false)
}

function describeLargest({ largest }: Search): string {
  if (largest === undefined) return ''
  return largest[0] === undefined
    ? 'The search found none'
    : `Up to ${plural(largest[0].rowCount, 'row')}. Click a bar to select its transaction.`
}

/** Draws a bar for each large transaction. The heights are logarithmic, and smaller bars are in front of larger ones. */
function spikesOf({ largest = [], selectedIds, onToggle }: Search, percent: (ms: number) => number): VNode[] {
  return largest.flatMap((transaction) => {
    const { id, time, rowCount } = transaction
    if (time === null) return []
    const label = `Transaction ${id} at ${formatTime(time)}: ${describeCounts([transaction])} in ${describeTables(transaction)}`
    const height = (100 * Math.log(rowCount)) / Math.log(largest[0]?.rowCount ?? rowCount)
    return (
      <button
        key={id}
        type="button"
        class="spike"
        title={label}
        aria-label={label}
        aria-pressed={selectedIds.includes(id)}
        disabled={!canUndo(transaction)}
        style={{ left: `${percent(time)}%`, height: `${height}%` }}
        onClick={() => onToggle(id)}
      />
    )
  })
}

function describeWindow({ backtrack }: Timeline): string {
  if (backtrack === null) return 'Off'
  const length = formatDuration(backtrack.windowMs)
  return backtrack.earliest === null
    ? `${length}, no commits yet`
    : `${length}, since ${formatTime(backtrack.earliest.time)}`
}

export function TimelineCard({ timeline, search, chosenMs, onChoose }: Props): VNode {
  const { now, backups, restorable, backtrack, backtracks } = timeline
  const [wantedZoom, setZoom] = useState(search === undefined ? 'All backups' : 'Search')
  const earliestMs = backtrack?.earliest?.time
  const zooms = zoomsOf(timeline, search)
  const zoom = zooms.find(({ label }) => label === wantedZoom) ?? zooms[0]
  const toMs = zoom?.toMs ?? now.time
  const fromMs = Math.floor(Math.min(zoom?.fromMs ?? toMs, toMs - spanMsMin) / 1000) * 1000
  const spanMs = toMs - fromMs

  const percent = (ms: number): number => Math.min(Math.max((100 * (ms - fromMs)) / spanMs, 0), 100)
  const bar = (from: number, to: number): VNode | false =>
    to >= fromMs &&
    from <= toMs && (
      <i
        key={from}
        class="bar"
        title={formatPeriod(from, to)}
        style={{ left: `${percent(from)}%`, width: `${percent(to) - percent(from)}%` }}
      />
    )
  const mark = (ms: number, title: string): VNode | false =>
    ms >= fromMs &&
    ms <= toMs && (
      <i
        key={`${ms} ${title}`}
        class="mark"
        title={`${title} at ${formatTime(ms)}`}
        style={{ left: `${percent(ms)}%` }}
      />
    )
  const tick = (ms: number): string =>
    spanMs > dayMs ? `${formatDate(ms).slice(5)} ${formatClock(ms).slice(0, 5)}` : formatClock(ms)
  const [firstRange, lastRange, lastBackup] = [restorable[0], restorable.at(-1), backups.at(-1)]
  const lanes = [
    {
      name: 'Backtrack window',
      tone: 'accent',
      summary: describeWindow(timeline),
      shapes: [
        earliestMs !== undefined && bar(earliestMs, now.time),
        ...backtracks.map(({ time }) => mark(time, 'Backtrack')),
      ],
    },
    {
      name: 'Restorable from backups',
      tone: 'good',
      summary:
        firstRange && lastRange
          ? `${formatPeriod(firstRange.from.time, lastRange.to.time)}${restorable.length > 1 ? ', with gaps' : ''}`
          : 'Nothing',
      shapes: restorable.map(({ from, to }) => bar(from.time, to.time)),
    },
    {
      name: 'Base backups',
      tone: 'neutral',
      summary: lastBackup
        ? `${plural(backups.length, 'backup')}, ${backups.length > 1 ? 'the latest ' : ''}${formatDuration(now.time - lastBackup.time)} ago`
        : 'None',
      shapes: backups.map(({ time, machine }) => mark(time, `Backup on ${machine}`)),
    },
  ]
  return (
    <Card
      title="Timeline"
      actions={
        zoom &&
        zooms.length > 1 && (
          <Segmented
            label="Zoom"
            options={zooms.map(({ label }) => [label, label] as const)}
            value={zoom.label}
            onChange={setZoom}
          />
        )
      }
    >
      <div class="timeline">
        <dl>
          {search && (
            <div class="lane tone-warn">
              <dt>Large transactions</dt>
              <dd class="faint">{describeLargest(search)}</dd>
              <dd class="track spikes">
                {search.largest && bar(search.fromMs, search.toMs)}
                {spikesOf(search, percent)}
              </dd>
            </div>
          )}
          {lanes.map(({ name, tone, summary, shapes }) => (
            <div key={name} class={`lane tone-${tone}`}>
              <dt>{name}</dt>
              <dd class="faint">{summary}</dd>
              <dd class="track">{shapes}</dd>
            </div>
          ))}
        </dl>
        {onChoose && (
          <div class="slider">
            <input
              type="range"
              aria-label="Point in time"
              aria-valuetext={formatTime(chosenMs ?? now.time)}
              min={fromMs / 1000}
              max={Math.floor(now.time / 1000)}
              value={Math.floor((chosenMs ?? now.time) / 1000)}
              onInput={(event) => onChoose(event.currentTarget.valueAsNumber * 1000)}
            />
            <div class="playhead" aria-hidden="true" style={{ left: `${percent(chosenMs ?? now.time)}%` }}>
              <span style={{ translate: `-${percent(chosenMs ?? now.time)}% 0` }}>
                {chosenMs === undefined ? 'Drag to choose a point' : formatTime(chosenMs)}
              </span>
            </div>
          </div>
        )}
        <div class="ticks" aria-hidden="true">
          {tickShares.map((share) => (
            <span key={share}>{tick(fromMs + share * spanMs)}</span>
          ))}
          <span>{toMs === now.time ? 'Now' : tick(toMs)}</span>
        </div>
      </div>
    </Card>
  )
}
