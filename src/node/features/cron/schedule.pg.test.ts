import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import type pg from 'pg'
import { startTestServer, type TestServer } from '../../server/testing/server.ts'

let server: TestServer
let client: pg.Client

before(async () => {
  server = await startTestServer()
  client = await server.connect()
})
after(() => server[Symbol.asyncDispose]())

/** Returns the next runs in UTC, without the seconds if they are zero. */
async function runsOf(schedule: string, from: string, count: number, zone = 'GMT'): Promise<string[]> {
  const runs: string[] = []
  for (let time: Date | null = new Date(`${from}Z`); runs.length < count;) {
    const sql = 'SELECT allwrite.cron_next($1, $2, $3) AS next'
    const { rows }: pg.QueryResult<{ next: Date | null }> = await client.query(sql, [schedule, time, zone])
    time = rows[0]?.next ?? null
    if (time === null) break
    runs.push(time.toISOString().replace(/(?::00)?\.000Z/, ''))
  }
  return runs
}

test('a schedule matches the same times as in pg_cron', async () => {
  // January 1, 2027 is a Friday.
  for (const [schedule, ...expected] of [
    ['* * * * *', '2027-01-01T00:01', '2027-01-01T00:02'],
    ['*/25 9-17/8 * * *', '2027-01-01T09:00', '2027-01-01T09:25', '2027-01-01T09:50', '2027-01-01T17:00'],
    [' 30  3,1 * * SAT-7 ', '2027-01-02T01:30', '2027-01-02T03:30', '2027-01-03T01:30', '2027-01-03T03:30'],
    ['0 12 $ * *', '2027-01-31T12:00', '2027-02-28T12:00', '2027-03-31T12:00'],
    ['0 0 6 * mon', '2027-01-04T00:00', '2027-01-06T00:00', '2027-01-11T00:00'],
    ['0 0 */2 * 1', '2027-01-11T00:00', '2027-01-25T00:00'],
    ['0 0 29 Feb *', '2028-02-29T00:00', '2032-02-29T00:00'],
    ['0 5 * * * *', '2027-01-01T05:00', '2027-01-02T05:00'],
    ['@weekly', '2027-01-03T00:00', '2027-01-10T00:00'],
    ['@hourly', '2027-01-01T01:00', '2027-01-01T02:00'],
    ['45 Seconds', '2027-01-01T00:00:45', '2027-01-01T00:01:30'],
    ['1 second', '2027-01-01T00:00:01'],
  ] as const)
    assert.deepEqual(await runsOf(schedule, '2027-01-01T00:00', expected.length), expected, schedule)
  assert.deepEqual(await runsOf('0 0 30 2 *', '2027-01-01T00:00', 1), [])
})

test('an invalid schedule is rejected', async () => {
  const schedules =
    `|* * * *|60 * * * *|* 24 * * *|* * 0 * *|* * * 13 *|* * * * 8|*/0 * * * *|1/5 * * * *|1,,2 * * * *|*-5 * * * *
    |$ * * * *|* * L * *|* * * * monday|0 seconds|60 seconds|5 minutes|5 seconds ago|@never|99999999999 * * * *|٥ * * * *`.split(
      '|',
    )
  const sql = 'SELECT s FROM unnest($1::text[]) s, allwrite.cron_parse(s)'
  assert.deepEqual((await client.query(sql, [schedules])).rows, [])
})

test('if the clocks change, a job with a fixed time runs once that day, and any other job follows the clock', async () => {
  const inCet = (schedule: string, from: string): Promise<string[]> => runsOf(schedule, from, 3, 'CET')
  assert.deepEqual(await inCet('30 2 * * *', '2027-03-27T00:00'), [
    '2027-03-27T01:30',
    '2027-03-28T01:30',
    '2027-03-29T00:30',
  ])
  assert.deepEqual(await inCet('30 2 * * *', '2027-10-30T00:00'), [
    '2027-10-30T00:30',
    '2027-10-31T01:30',
    '2027-11-01T01:30',
  ])
  assert.deepEqual(await inCet('30 * * * *', '2027-10-31T00:00'), [
    '2027-10-31T00:30',
    '2027-10-31T01:30',
    '2027-10-31T02:30',
  ])
})
