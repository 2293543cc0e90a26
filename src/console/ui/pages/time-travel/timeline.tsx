/**
 * The timeline of the backtrack window, the restorable periods and the base backups. A slider on it chooses a point.
 *
 * @module
 */
import type { VNode } from 'preact'
import { useState } from 'preact/hooks'
import type { Timeline } from '../../../api.ts'
import { Card } from '../../components/basics.tsx'
import { Segmented } from '../../components/inputs.tsx'
import { formatClock, formatDate, formatDuration, formatPeriod, formatTime, plural } from '../../format.ts'

const spanMsMin = 60_000
const dayMs = 86_400_000
const tickShares = [0, 0.25, 0.5, 0.75]

const zoomOptions = [
  ['window', 'Backtrack window'],
  ['all', 'All backups'],
] as const

interface Props {
  readonly timeline: Timeline
  readonly chosenMs: number | undefined
  readonly onChoose: (ms: number) => void
}

function describeWindow({ backtrack }: Timeline): string {
  if (backtrack === null) return 'Off'
  const length = formatDuration(backtrack.windowMs)
  return backtrack.earliest === null
    ? `${length}, no commits yet`
    : `${length}, since ${formatTime(backtrack.earliest.time)}`
}

export function TimelineCard({ timeline, chosenMs, onChoose }: Props): VNode {
  const { now, backups, restorable, backtrack, backtracks } = timeline
  const [zoom, setZoom] = useState<'window' | 'all'>('all')
  const earliestMs = backtrack?.earliest?.time
  const oldestMs = Math.min(now.time, backups[0]?.time ?? Infinity, restorable[0]?.from.time ?? Infinity)
  const canZoom = earliestMs !== undefined && oldestMs < earliestMs
  const startMs = canZoom && zoom === 'window' ? earliestMs : Math.min(oldestMs, earliestMs ?? Infinity)
  const fromMs = Math.floor(Math.min(startMs, now.time - spanMsMin) / 1000) * 1000
  const spanMs = now.time - fromMs

  const percent = (ms: number): number => Math.min(Math.max((100 * (ms - fromMs)) / spanMs, 0), 100)
  const bar = (from: number, to: number): VNode | false =>
    to >= fromMs && (
      <i
        key={from}
        class="bar"
        title={formatPeriod(from, to)}
        style={{ left: `${percent(from)}%`, width: `${percent(to) - percent(from)}%` }}
      />
    )
  const mark = (ms: number, title: string): VNode | false =>
    ms >= fromMs && (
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
      actions={canZoom && <Segmented label="Zoom" options={zoomOptions} value={zoom} onChange={setZoom} />}
    >
      <div class="timeline">
        <dl>
          {lanes.map(({ name, tone, summary, shapes }) => (
            <div key={name} class={`lane tone-${tone}`}>
              <dt>{name}</dt>
              <dd class="faint">{summary}</dd>
              <dd class="track">{shapes}</dd>
            </div>
          ))}
        </dl>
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
        <div class="ticks" aria-hidden="true">
          {tickShares.map((share) => (
            <span key={share}>{tick(fromMs + share * spanMs)}</span>
          ))}
          <span>Now</span>
        </div>
      </div>
    </Card>
  )
}
