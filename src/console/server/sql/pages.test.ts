import { deepEqual, equal, rejects } from 'node:assert/strict'
import { test } from 'node:test'
import { redactConstants } from '../../../core/activity/redact.ts'
import { linkSessions, selectSessions, type Activity } from './sessions.ts'
import { SharedPoll } from './shared-poll.ts'
import { selectStatements, sumStatements, type NodeStatement } from './statements.ts'
import { mergeRanges } from './time-travel.ts'

test('redaction removes every kind of constant and comment, also from a truncated query', () => {
  const cases = [
    [
      "update t1 set a = 'it''s', b = -1.5e+10, c = true where id = $1",
      'update t1 set a = ?, b = -?, c = ? where id = $1',
    ],
    [`select "it's", x'1F', 0xFF, 1_000, .5, a$1, U&'d\\0061t'`, `select "it's", x?, ?, ?, ?, a$1, U&?`],
    ["select $$a'b$$, $é$ $$ secret $é$, 2", 'select ?, ?, ?'],
    ["select /* a /* b */ it's */ 1 -- secret's\n, 'x'", 'select   ?  \n, ?'],
    [String.raw`select E'a\' secret', 'b'`, 'select E? …'],
    [String.raw`select 'a\', 'secret'`, 'select ? …'],
    ["insert into t values ('secr", 'insert into t values (?'],
    ['do $x$ secr', 'do ?'],
    ['select /* secr', 'select  '],
  ] as const
  for (const [sql, redacted] of cases) equal(redactConstants(sql), redacted)
})

const activityOf = (pid: number, fields: Partial<Activity> = {}): Activity => ({
  node: `n${(pid % 16) + 1}`,
  pid,
  role: 'app',
  database: 'shop',
  application: '',
  client: null,
  state: 'idle',
  wait: null,
  query: "select 'secret'",
  backendStart: 0,
  transactionStart: null,
  queryStart: null,
  blockers: [],
  ...fields,
})
const page = { search: '', offset: 0, limit: 100 }

test('of 2,000 sessions, the first page starts with the root blocker, and pg_monitor cannot search constants', () => {
  const activity = Array.from({ length: 1_997 }, (_, index) => activityOf(index + 1))
  activity.push(
    activityOf(5_001, { state: 'active', blockers: [5_002, 5_002] }),
    activityOf(5_002, { state: 'active', blockers: [5_003] }),
    activityOf(5_003, { state: 'idle in transaction', application: 'allwrite console' }),
    activityOf(5_004, { application: 'allwrite console' }),
  )
  const rows = linkSessions(activity)
  const request = { ...page, show: 'all', node: '' } as const
  const { sessions, total, counts } = selectSessions(rows, 'admin', request)
  deepEqual([sessions.length, total, counts], [100, 2_000, { all: 2_000, active: 2, idleInTransaction: 1, blocked: 2 }])
  deepEqual(
    sessions.slice(0, 4).map(({ pid, blocks }) => [pid, blocks]),
    [
      [5_003, 1],
      [5_002, 1],
      [5_001, 0],
      [1, 0],
    ],
  )
  equal(selectSessions(rows, 'admin', { ...request, show: 'blocking' }).total, 3)
  deepEqual(
    (['admin', 'monitor'] as const).map(
      (access) => selectSessions(rows, access, { ...request, search: 'SECRET' }).total,
    ),
    [2_000, 0],
  )
  equal(selectSessions(rows, 'monitor', request).sessions[0]?.query, 'select ?')
})

test('statements are summed over nodes, and pg_monitor cannot search their constants', () => {
  const one: NodeStatement = {
    database: 'shop',
    role: 'app',
    query: "do 'secret'",
    hash: 'a',
    calls: 1,
    totalMs: 9,
    maxMs: 9,
    rows: 1,
    blocksHit: 3,
    blocksRead: 0,
  }
  const all = sumStatements(
    new Map([
      ['n1', [one, { ...one, hash: 'b' }]],
      ['n2', [{ ...one, calls: 3, totalMs: 3, maxMs: 2, blocksHit: 0, blocksRead: 1 }]],
    ]),
  )
  const { statements, totalMs } = selectStatements(all, 'admin', { ...page, sort: 'calls' })
  deepEqual(
    statements.map(({ calls, meanMs, maxMs, cacheHitRatio }) => [calls, meanMs, maxMs, cacheHitRatio]),
    [
      [4, 3, 9, 0.75],
      [1, 9, 9, 1],
    ],
  )
  equal(totalMs, 21)
  equal(selectStatements(all, 'monitor', { ...page, sort: 'calls', search: 'secret' }).total, 0)
})

test('viewers share one poll, and a failed poll is repeated', async () => {
  const shared = new SharedPoll<number>(3_600_000)
  await rejects(shared.get(() => Promise.reject(new Error('lost'))))
  let polls = 0
  const get = () => shared.get(() => Promise.resolve(++polls))
  deepEqual([...(await Promise.all([get(), get()])), await get()], [1, 1, 1])
  shared.invalidate()
  equal(await get(), 2)
})

test('overlapping restorable ranges are joined, and a gap stays visible', () => {
  const range = (from: number, to: number) => ({ from: { time: from, position: from }, to: { time: to, position: to } })
  deepEqual(mergeRanges([range(7, 7), range(2, 5), range(1, 3), range(3, 4)]), [range(1, 5), range(7, 7)])
})
