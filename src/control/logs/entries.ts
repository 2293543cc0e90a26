/**
 * Splits the text of a log into entries with times, and formats them. Pure.
 *
 * The agents and etcd write JSON, or text that begins with the time in UTC, as Allwrite's other processes do. PostgreSQL's lines
 * begin with the user's log_line_prefix.
 *
 * @module
 */
import pino from 'pino'
import { fieldsOf, type Fields } from '../json.ts'
import type { Page } from './files.ts'

export interface Entry {
  /** Unix time in ms. */
  readonly timeMs: number
  readonly machine: string
  readonly source: string
  /** One of pino's levels. */
  readonly level: string
  readonly message: string
  readonly fields: Fields
}

interface Line {
  timeMs?: number | undefined
  readonly level?: string | undefined
  message: string
  readonly fields?: Fields
}

const levels: Readonly<Record<string, string>> = {
  DEBUG: 'debug',
  WARNING: 'warn',
  ERROR: 'error',
  FATAL: 'fatal',
  PANIC: 'fatal',
}
const severityPattern =
  /(DEBUG|INFO|NOTICE|WARNING|ERROR|LOG|FATAL|PANIC)\d?: {2}|(DETAIL|HINT|QUERY|CONTEXT|LOCATION|STATEMENT): {2}/

/** @param previousMs the time of the log's previous entry */
export function parseEntries(page: Page, machine: string, previousMs: number): Entry[] {
  const { source, text, timeZone } = page
  const lines: Line[] = []
  let lastMs = previousMs
  for (const raw of text.split('\n')) {
    if (raw === '') continue
    const line = /^\s/.test(raw)
      ? undefined
      : source.endsWith('/postgres')
        ? parsePostgresLine(raw, timeZone, lastMs)
        : parseLine(raw)
    const last = lines.at(-1)
    if (line === undefined && last !== undefined) last.message += `\n${raw}`
    else lines.push(line ?? { message: raw })
    lastMs = line?.timeMs ?? lastMs
  }
  // A line without a time, such as the output of a crash, was written before the next one that has a time.
  let nextMs = page.isEnd || lastMs === 0 ? Math.max(Math.floor(page.modifiedMs), lastMs) : lastMs
  for (const line of lines.toReversed()) nextMs = line.timeMs ??= nextMs
  return lines.map(({ timeMs = 0, level = 'info', message, fields = {} }) => ({
    timeMs,
    machine,
    source,
    level,
    message,
    fields,
  }))
}

const timeOf = (value: unknown): number | undefined =>
  typeof value === 'number' || typeof value === 'string' ? new Date(value).getTime() || undefined : undefined

function parseJson(text: string): Fields | undefined {
  try {
    return fieldsOf(JSON.parse(text))
  } catch {
    return undefined
  }
}

function parseLine(raw: string): Line {
  const json = raw.startsWith('{') ? parseJson(raw) : undefined
  if (json !== undefined) {
    const { time, ts, level, msg, ...fields } = json
    const label = typeof level === 'string' ? level : pino.levels.labels[Number(level)]
    return { timeMs: timeOf(time ?? ts), level: label, message: typeof msg === 'string' ? msg : '', fields }
  }
  const [, time, label, rest = raw] =
    /^(?:(\d{4}-\S+Z) )?(?:(?:n\d+ )?(TRACE|DEBUG|INFO|WARN|ERROR|FATAL) +)?(.*)$/s.exec(raw) ?? []
  const at = rest.endsWith('}') ? rest.indexOf(' {"') : -1
  const fields = at < 0 ? undefined : parseJson(rest.slice(at))
  const line = { timeMs: timeOf(time), level: label?.toLowerCase() }
  return fields === undefined ? { ...line, message: rest } : { ...line, message: rest.slice(0, at), fields }
}

/** Returns undefined for a line that belongs to the previous entry. The message keeps the prefix, which may name the client. */
function parsePostgresLine(raw: string, timeZone: string | undefined, previousMs: number): Line | undefined {
  const match = severityPattern.exec(raw)
  if (match?.[2] !== undefined) return undefined
  const prefix = raw.slice(0, match?.index ?? 0)
  return { timeMs: timeOfPrefix(prefix, timeZone, previousMs), level: levels[match?.[1] ?? ''], message: raw }
}

/** Reads the output of `%m`, `%t` or `%n`. */
function timeOfPrefix(prefix: string, timeZone: string | undefined, previousMs: number): number | undefined {
  const [, day, clock, zone = ''] =
    /(\d{4}-\d\d-\d\d) (\d\d:\d\d:\d\d(?:\.\d{3})?) ([A-Za-z]+|[+-]\d+)/.exec(prefix) ?? []
  if (day === undefined) return Number(/\b\d{10}\.\d{3}\b/.exec(prefix)?.[0].replace('.', '')) || undefined
  const wall = `${day}T${clock}`
  if (zone === 'UTC' || zone === 'GMT') return timeOf(`${wall}Z`)
  if (/^[+-]/.test(zone)) return timeOf(`${wall}${zone.slice(0, 3)}:${zone.slice(3) || '00'}`)
  try {
    // An abbreviation such as IST does not identify a zone. If the clocks were set back, the log's order decides.
    const plain = Temporal.PlainDateTime.from(wall)
    const at = (disambiguation: 'earlier' | 'later'): number =>
      plain.toZonedDateTime(timeZone ?? Temporal.Now.timeZoneId(), { disambiguation }).epochMilliseconds
    const earlier = at('earlier')
    return earlier < previousMs - 60_000 ? at('later') : earlier
  } catch {
    return undefined
  }
}

/** Formats an entry as one line of JSON. */
export function formatJson({ timeMs, machine, source, level, message, fields }: Entry): string {
  const head = { time: new Date(timeMs).toISOString(), machine, source, level, message }
  return `${JSON.stringify({ ...head, ...fields, ...head })}\n`
}

/** Formats an entry as text. Its further lines are indented, and control characters are escaped, because clients choose some of the text. */
export function formatText({ timeMs, machine, source, level, message, fields }: Entry): string {
  const values = Object.entries(fields).map(([name, value]) => `${name}=${JSON.stringify(value)}`)
  const line = [new Date(timeMs).toISOString(), machine, source, level.toUpperCase(), message, ...values].join(' ')
  const escape = (char: string): string => `\\x${char.charCodeAt(0).toString(16).padStart(2, '0')}`
  return `${line.replaceAll(/[^\P{Cc}\n\t]/gu, escape).replaceAll('\n', '\n    ')}\n`
}
