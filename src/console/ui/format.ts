/**
 * Formats numbers, durations and times for display. Times are shown in the browser's time zone.
 *
 * @module
 */

/** Stands for a value that is not known. */
export const unknown = '–'

const whole = new Intl.NumberFormat('en', { maximumFractionDigits: 0 })
const compact = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 3 })
const significant = new Intl.NumberFormat('en', { maximumSignificantDigits: 2 })

export const formatCount = (value: number): string => whole.format(value)

/** Formats a rate or an axis value in at most five characters, such as `0.25`, `118` or `12.4K`. */
export const formatRate = (value: number): string => (value < 10 ? significant.format(value) : compact.format(value))

export const formatPercent = (part: number, total: number): string => {
  if (total <= 0) return unknown
  const percent = (100 * part) / total
  // Rounding must not turn "almost all" into "all", or "a few" into "none".
  if (percent > 99 && percent < 100) return '>99%'
  if (percent > 0 && percent < 1) return '<1%'
  return `${whole.format(percent)}%`
}

/** Returns a count with its noun, such as `1 node` or `3 nodes`. */
export const plural = (count: number, noun: string): string => `${formatCount(count)} ${noun}${count === 1 ? '' : 's'}`

export function formatDuration(ms: number): string {
  if (ms < 10) return `${significant.format(Math.max(ms, 0))} ms`
  if (ms < 999.5) return `${whole.format(ms)} ms`
  if (ms < 9_950) return `${significant.format(ms / 1000)} s`
  const seconds = Math.round(ms / 1000)
  const pair = (large: number, largeUnit: string, small: number, smallUnit: string): string =>
    `${Math.floor(large)} ${largeUnit}${small >= 1 ? ` ${Math.floor(small)} ${smallUnit}` : ''}`
  if (seconds < 60) return `${seconds} s`
  if (seconds < 3600) return pair(seconds / 60, 'min', seconds % 60, 's')
  if (seconds < 86_400) return pair(seconds / 3600, 'h', (seconds % 3600) / 60, 'min')
  return pair(seconds / 86_400, 'd', (seconds % 86_400) / 3600, 'h')
}

export function formatBytes(bytes: number): string {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB']
  const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), units.length - 1)
  const value = bytes / 1024 ** power
  return `${value < 10 && power > 0 ? value.toFixed(1) : whole.format(value)} ${units[power]}`
}

const twoDigits = (value: number): string => String(value).padStart(2, '0')

/** Returns `HH:MM:SS`. */
export function formatClock(ms: number): string {
  const time = new Date(ms)
  return [time.getHours(), time.getMinutes(), time.getSeconds()].map(twoDigits).join(':')
}

/** Returns `YYYY-MM-DD`. */
export function formatDate(ms: number): string {
  const time = new Date(ms)
  return [time.getFullYear(), time.getMonth() + 1, time.getDate()].map(twoDigits).join('-')
}

/** Returns the value for an input of type `datetime-local`. */
export const formatTimeInput = (ms: number): string => `${formatDate(ms)}T${formatClock(ms)}`

/** Returns the time of day, preceded by the date unless that is today. */
export const formatTime = (ms: number): string =>
  formatDate(ms) === formatDate(Date.now()) ? formatClock(ms) : `${formatDate(ms)} ${formatClock(ms)}`

/** Formats a period. The end has a date if it differs from that of the start. */
export const formatPeriod = (fromMs: number, toMs: number): string =>
  fromMs === toMs
    ? formatTime(fromMs)
    : `${formatTime(fromMs)} to ${formatDate(fromMs) === formatDate(toMs) ? '' : `${formatDate(toMs)} `}${formatClock(toMs)}`

/** Orders names as people expect: `n2` precedes `n10`. */
export const compareNames: (a: string, b: string) => number = new Intl.Collator('en', { numeric: true }).compare

/** Capitalizes the first word, unless it is an identifier such as `n1` or `pg_monitor`. */
export const capitalize = (text: string): string =>
  text.replace(/^[a-z](?=[a-z-]*(?:[\s:,]|$))/, (letter) => letter.toUpperCase())
