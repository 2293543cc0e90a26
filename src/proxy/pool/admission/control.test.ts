import { deepEqual, equal, rejects } from 'node:assert/strict'
import { test, type TestContext } from 'node:test'
import { setImmediate as settle } from 'node:timers/promises'
import type { ClientFrame } from '../../../login/client-input.ts'
import { query } from '../../../wire/pgwire/messages.ts'
import type { PoolKey } from '../connections/connections.ts'
import { freshState } from '../state/state.ts'
import { AdmissionControl, SessionAdmission } from './control.ts'

/** Node 1 has two cores, and therefore three slots in each queue. */
const setUp = (context: TestContext) => {
  context.mock.timers.enable({ apis: ['setTimeout'] })
  const saturated = new Map<number, { runnable: number; cores: number }>()
  const settings = { admissionControl: true, admissionQueueMax: 100 }
  let listener = (): void => undefined
  const routes = { saturated: () => saturated, onReport: (given: () => void) => ((listener = given), () => undefined) }
  const control = new AdmissionControl({ routes, settings, threads: 1, onSaturated: () => undefined })
  const report = (runnable?: number) => {
    if (runnable === undefined) saturated.clear()
    else saturated.set(1, { runnable, cores: 2 })
    listener()
  }
  const open = () => new SessionAdmission(control, { poolKey: { user: 'u' } as PoolKey, state: freshState(undefined) })
  const begin = (sql: string, session = open(), signal = new AbortController().signal) => {
    const frame = { type: 0x51, bytes: query(sql) } as ClientFrame
    return { session, admitted: session.tryStart(1, frame) ? undefined : session.wait(1, frame, signal) }
  }
  const many = (count: number, sql: string) => Array.from({ length: count }, () => begin(sql).session)
  const learn = (sql: string, cpuMs: number) => {
    const { session } = begin(sql)
    session.measured(cpuMs)
    session.end()
  }
  report(3)
  return { counts: control.counts, settings, report, open, begin, many, learn }
}

test('no transaction waits below saturation, or if admission control is off', (context) => {
  const { counts, settings, report, many } = setUp(context)
  many(10, 'report')
  equal(counts.waiting, 7)
  report()
  equal(
    many(50, 'report').some(({ needsMeasuring }) => needsMeasuring),
    false,
  )
  settings.admissionControl = false
  report(50)
  many(50, 'report')
  deepEqual([counts.waiting, counts.delayed], [0, 7])
})

test('expensive transactions start in order, and cheaper or unknown ones do not wait behind them', async (context) => {
  const { counts, many, learn, open, begin } = setUp(context)
  learn("report 1 'a'", 300)
  learn('lookup', 1)
  learn('search', 20)
  learn('BEGIN', 300)
  const reports = many(6, "report 22 'b'")
  many(50, 'lookup')
  many(3, 'search')
  many(3, 'unknown')
  const quick = open()
  quick.timed(5, true)
  begin('BEGIN', quick)
  equal(counts.waiting, 3)
  reports[1]!.end()
  await settle()
  deepEqual(
    reports.slice(3).map(({ isWaiting }) => isWaiting),
    [false, true, true],
  )
})

test('transactions that wait for a queued one cannot deadlock with it', (context) => {
  const { counts, many, learn, report } = setUp(context)
  learn('lock', 50)
  many(10, 'lock')
  context.mock.timers.tick(16 * 50)
  equal(counts.waiting, 4)
  report(0)
  report(0)
  equal(counts.waiting, 0)
})

test('a full queue refuses at once, and a cancel leaves it', async (context) => {
  const { counts, settings, many, begin, open, learn } = setUp(context)
  settings.admissionQueueMax = 1
  learn('lookup', 1)
  many(3, 'report')
  const cancel = new AbortController()
  begin('report', open(), cancel.signal)
  await rejects(begin('report').admitted!, { sqlState: '53300', message: /waiting for the CPUs of n1/ })
  equal(begin('lookup').admitted, undefined)
  cancel.abort()
  deepEqual([counts.waiting, counts.refused], [0, 1])
})

test('a queue whose transactions are blocked admits ever more of them', (context) => {
  const { counts, many } = setUp(context)
  many(60, 'lock')
  for (let round = 0; round < 3; round++) context.mock.timers.tick(2_000)
  equal(counts.waiting, 0)
})

test('a short transaction does not wait behind reports that begin with the same text', (context) => {
  const { many, open, begin } = setUp(context)
  const columns = `select ${'name, '.repeat(2_000)}`
  many(9, `${columns} from report`)
  many(9, 'BEGIN; SET LOCAL a.b = 1')
  const quick = open()
  quick.timed(5, true)
  equal(begin(`${columns} from item`).admitted, undefined)
  equal(begin('BEGIN; SET LOCAL a.b = 2', quick).admitted, undefined)
})
