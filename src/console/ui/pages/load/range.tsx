/**
 * The time range of the load page. It is kept in the URL, so it survives a reload and can be shared.
 *
 * @module
 */
import type { VNode } from 'preact'
import { useState } from 'preact/hooks'
import { Icon } from '../../components/icon.tsx'
import { formatDuration, formatPeriod } from '../../format.ts'
import { path } from '../../router.ts'

/** Without `to`, the range ends now and moves with the clock. */
export interface Range {
  readonly seconds: number
  readonly to?: number
}

const [secondsMin, secondsMax] = [60, 86_400]

const limited = (seconds: number): number => Math.min(Math.max(Math.ceil(seconds), secondsMin), secondsMax)

/** Returns the allowed range that is closest to the given one. */
export function rangeAround(middleMs: number, spanMs: number, nowMs: number): Range {
  const seconds = limited(spanMs / 1000)
  const to = Math.round(middleMs + seconds * 500)
  return to >= nowMs ? { seconds } : { seconds, to }
}

export function useRange(defaultSeconds: number): readonly [Range, (range: Range) => void] {
  const [range, setRange] = useState((): Range => {
    const search = new URLSearchParams(location.hash.split('?')[1])
    const [seconds, to] = [limited(Number(search.get('seconds')) || defaultSeconds), Number(search.get('to'))]
    return Number.isSafeInteger(to) && to > 0 ? { seconds, to } : { seconds }
  })
  const change = (next: Range): void => {
    history.replaceState(
      null,
      '',
      `#${path.value}?seconds=${next.seconds}${next.to === undefined ? '' : `&to=${next.to}`}`,
    )
    setRange(next)
  }
  return [range, change]
}

export function RangeControls({
  range,
  nowMs,
  onChange,
}: {
  readonly range: Range
  readonly nowMs: number
  readonly onChange: (range: Range) => void
}): VNode {
  const { seconds, to = nowMs } = range
  const spanMs = seconds * 1000
  const earliest = nowMs - secondsMax * 1000 + spanMs
  const moveTo = (end: number): void => onChange(end >= nowMs ? { seconds } : { seconds, to: end })
  // A range that ends now keeps following the clock.
  const middleMs = range.to === undefined ? Infinity : to - spanMs / 2
  const zoomButton = (label: string, factor: number, isDisabled: boolean): VNode => (
    <button
      type="button"
      class="button"
      aria-disabled={isDisabled}
      onClick={() => onChange(rangeAround(middleMs, spanMs * factor, nowMs))}
    >
      {label}
    </button>
  )
  return (
    <div class="toolbar" role="group" aria-label="Time range">
      <button
        type="button"
        class="button square"
        aria-label="Earlier"
        aria-disabled={to <= earliest}
        onClick={() => moveTo(Math.max(to - spanMs, earliest))}
      >
        <Icon name="previous" />
      </button>
      <span class="muted">
        {range.to === undefined ? `Last ${formatDuration(spanMs)}` : formatPeriod(to - spanMs, to)}
      </span>
      <button
        type="button"
        class="button square"
        aria-label="Later"
        aria-disabled={range.to === undefined}
        onClick={() => moveTo(to + spanMs)}
      >
        <Icon name="next" />
      </button>
      {zoomButton('Zoom in', 1 / 2, seconds <= secondsMin)}
      {zoomButton('Zoom out', 2, seconds >= secondsMax)}
      {range.to !== undefined && (
        <button type="button" class="button" onClick={() => moveTo(nowMs)}>
          Now
        </button>
      )}
    </div>
  )
}
