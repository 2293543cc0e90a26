import { equal, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { parseKnownTime, parseTime } from './time.ts'

process.env['TZ'] = 'Europe/Berlin'
/** 16:00 local time. */
const now = Date.parse('2026-12-27T15:00:00Z')

test('the usual spellings of times are accepted', () => {
  const times = {
    now: '2026-12-27T15:00Z',
    '5m ago': '2026-12-27T14:55Z',
    '1 hour 30 minutes ago': '2026-12-27T13:30Z',
    yesterday: '2026-12-25T23:00Z',
    'Yesterday 14:30': '2026-12-26T13:30Z',
    'today at 2pm': '2026-12-27T13:00Z',
    '14:30': '2026-12-27T13:30Z',
    '12:15 am': '2026-12-26T23:15Z',
    '14:30 UTC': '2026-12-27T14:30Z',
    '2026-12-26': '2026-12-25T23:00Z',
    '2026-05-01 14:30:00': '2026-05-01T12:30Z',
    '2026-05-01T12:30:00.123Z': '2026-05-01T12:30:00.123Z',
    '2026-05-01 14:30:00.999999+02': '2026-05-01T12:30:00.999Z',
    '2026-05-01 14:30 -0530': '2026-05-01T20:00Z',
    '2026-05-01 14:30 GMT+2': '2026-05-01T12:30Z',
    '2026-05-01 14:30 EST': '2026-05-01T19:30Z',
    '2024-02-29 24:00': '2024-02-29T23:00Z',
    '2026-10-25 02:30+01:00': '2026-10-25T01:30Z',
  }
  for (const [text, expected] of Object.entries(times)) equal(parseTime(text, now), Date.parse(expected), text)
})

test('an impossible or ambiguous time is rejected with the reason', () => {
  const reasons = {
    '2026-11-31 10:00': /2026-11-31 does not exist/,
    '2026-02-29T10:00:00Z': /does not exist/,
    '2026-13-01': /does not exist/,
    '2026-05-00': /does not exist/,
    '2026-05-01 24:01': /out of range/,
    '2026-05-01 10:60': /out of range/,
    '13pm': /out of range/,
    '2026-05-01 10:00+25': /offset is out of range/,
    '2026-03-29 02:30': /clocks were set forward/,
    '2026-10-25 02:30': /2026-10-25T00:30:00.000Z or 2026-10-25T01:30:00.000Z/,
    '16:30': /"yesterday 16:30"/,
    '5m': /"5m ago"/,
    '01/02/2026': /order of day and month/,
    '99999 weeks ago': /before 1970/,
    '': /Expected a time/,
    '14': /Expected a time/,
    UTC: /Expected a time/,
  }
  for (const [text, detail] of Object.entries(reasons)) throws(() => parseTime(text, now), { detail }, text)
})

test('positions and formats that only PostgreSQL knows are left to the server', () => {
  for (const text of ['4711', 'before 4711', '1 month ago', 'May 1 2026 14:30', '2026-05-01 14:30 Asia/Tokyo']) {
    equal(parseKnownTime(text, now), undefined, text)
  }
})
