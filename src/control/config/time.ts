/**
 * Parses points in time for `restore`, `clone` and `backtrack`. A wrong guess restores the wrong data, so an impossible or ambiguous time
 * is an error. `Date.parse` is not used, because it turns 31 November into 1 December.
 *
 * As in PostgreSQL, a day without a time means midnight at its start. A time without a zone is local to this machine.
 *
 * @module
 */
import { sumDurationTerms } from '../../core/duration.ts'
import { AllwriteError } from '../../core/errors.ts'

const [minuteMs, hourMs, dayMs] = [60_000, 3_600_000, 86_400_000]

const dayPattern = String.raw`(?<word>today|yesterday)|(?<year>\d{4})[-/](?<month>\d\d?)[-/](?<day>\d\d?)`
const clockPattern = String.raw`(?<hour>\d\d?)(?=:| ?[ap]m)(?::(?<minute>\d\d)(?::(?<second>\d\d(?:\.\d+)?))?)? ?(?<half>[ap]m)?`
const zonePattern = String.raw`(?<zone>z|utc|gmt|[ecmp][sd]t)?(?<offset>[+-]\d\d?(?::?\d\d)?)?`
const pattern = new RegExp(`^(?:(?:${dayPattern})(?:t| at | |$))?(?:${clockPattern})? ?${zonePattern}$`)

/** The zone abbreviations of RFC 5322, as hours east of UTC. */
const zoneHours: Readonly<Record<string, number>> = {
  edt: -4,
  est: -5,
  cdt: -5,
  cst: -6,
  mdt: -6,
  mst: -7,
  pdt: -7,
  pst: -8,
}

type Parts = Readonly<Record<string, string | undefined>>

const invalid = (text: string, detail: string): AllwriteError =>
  new AllwriteError('configuration', `invalid time: "${text}"`, { detail })

/**
 * Returns Unix time in ms.
 * @throws AllwriteError configuration: the time is malformed, impossible or ambiguous
 */
export function parseTime(text: string, now: number): number {
  const ms = parseKnownTime(text, now)
  if (ms !== undefined) return ms
  throw invalid(
    text,
    'Expected a time such as "10 minutes ago", 14:30, "yesterday 14:30", 2026-05-01, "2026-05-01 14:30:00" or 2026-05-01T12:30:00Z.',
  )
}

/** Like {@link parseTime}, but returns undefined for an unknown format. */
export function parseKnownTime(text: string, now: number): number | undefined {
  const plain = text.trim().toLowerCase().replaceAll(/\s+/g, ' ')
  if (plain === 'now') return now
  if (plain.endsWith(' ago')) {
    const ms = sumDurationTerms(plain.slice(0, -' ago'.length))
    if (ms !== undefined && ms > now) throw invalid(text, 'It is before 1970.')
    return ms === undefined ? undefined : now - ms
  }
  if (sumDurationTerms(plain) !== undefined) throw invalid(text, `It is a duration. Did you mean "${plain} ago"?`)
  if (/^\d\d?[-/.]\d\d?[-/.]\d{2,4}\b/.test(plain)) {
    throw invalid(text, 'The order of day and month is ambiguous. Write the date as YYYY-MM-DD.')
  }
  const parts: Parts = pattern.exec(plain)?.groups ?? {}
  const hasDay = (parts['word'] ?? parts['year']) !== undefined
  if (!hasDay && parts['hour'] === undefined) return undefined
  const offsetMs = offsetOf(text, parts)
  const wall = dayOf(text, parts, now + (offsetMs ?? localOffsetMs(now))) + clockOf(text, parts)
  const ms = offsetMs === undefined ? fromLocal(text, wall) : wall - offsetMs
  if (!hasDay && ms > now)
    throw invalid(text, `That time is still in the future today. Did you mean "yesterday ${plain}"?`)
  return ms
}

/** Returns the day's midnight. Here and below, a wall-clock time is represented as if its zone were UTC. */
function dayOf(text: string, { word, year, month, day }: Parts, wallNow: number): number {
  if (year === undefined) return (Math.floor(wallNow / dayMs) - (word === 'yesterday' ? 1 : 0)) * dayMs
  const date = new Date(Date.UTC(Number(year), Number(month) - 1, Number(day)))
  if (date.getUTCFullYear() === Number(year) && date.getUTCMonth() + 1 === Number(month)) return date.getTime()
  throw invalid(text, `The date ${year}-${month}-${day} does not exist.`)
}

/** Returns ms since midnight. */
function clockOf(text: string, { hour = '0', minute = '0', second = '0', half }: Parts): number {
  const hours = half === undefined ? Number(hour) : (Number(hour) % 12) + (half === 'pm' ? 12 : 0)
  const [whole = '', fraction = ''] = second.split('.')
  const ms = hours * hourMs + Number(minute) * minuteMs + Number(whole + fraction.padEnd(3, '0').slice(0, 3))
  const isHourValid = half === undefined || (Number(hour) >= 1 && Number(hour) <= 12)
  if (isHourValid && Number(minute) < 60 && Number(second) < 60 && ms <= dayMs) return ms
  throw invalid(text, 'The hour, minute or second is out of range.')
}

/** Returns ms east of UTC, or undefined if the text names no zone. */
function offsetOf(text: string, { zone, offset }: Parts): number | undefined {
  if (offset === undefined) return zone === undefined ? undefined : (zoneHours[zone] ?? 0) * hourMs
  if (zone !== undefined && zone in zoneHours) throw invalid(text, 'It has both a time zone and a UTC offset.')
  const [, sign, hours, minutes = '0'] = /^([+-])(\d\d?):?(\d\d)?$/.exec(offset) ?? []
  if (Number(hours) > 15 || Number(minutes) > 59) throw invalid(text, 'The UTC offset is out of range.')
  return (sign === '-' ? -1 : 1) * (Number(hours) * hourMs + Number(minutes) * minuteMs)
}

const localOffsetMs = (ms: number): number => -new Date(ms).getTimezoneOffset() * minuteMs

/** When daylight saving time starts or ends, a local time can occur never or twice. */
function fromLocal(text: string, wall: number): number {
  const offsets = new Set([localOffsetMs(wall - dayMs), localOffsetMs(wall + dayMs)])
  const [first, second] = [...offsets].map((offset) => wall - offset).filter((ms) => ms + localOffsetMs(ms) === wall)
  if (first === undefined) throw invalid(text, 'That local time does not exist, because the clocks were set forward.')
  if (second === undefined) return first
  const both = [first, second].map((ms) => new Date(ms).toISOString()).join(' or ')
  throw invalid(text, `That local time is ambiguous, because the clocks were set back. Use ${both}.`)
}
