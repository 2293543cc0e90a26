import { deepEqual, equal } from 'node:assert/strict'
import { test } from 'node:test'
import { parameterStatus } from './login-messages.ts'
import { oldReportMessages, readOldReport } from './old-reports.ts'
import type { Report } from './report.ts'

test('each report of release 0.4.0 is read and written as that release does', () => {
  const released: [string, string, Report][] = [
    ['session', 'setting work_mem', { change: 'setting work_mem' }],
    ['session', 'effect', { effect: 'externalCall' }],
    ['session', 'procedure', { effect: 'procedure' }],
    ['sequence_values', '', { sequenceValues: '' }],
    ['transactions', '3', { commits: 3 }],
    ['position', '0', { position: 0 }],
    ['visible', '7', { visible: 7 }],
    ['answer', '3 QQ==', { announcement: { count: 3, response: 'QQ==' } }],
    ['terminated', 'on', { event: 'terminated' }],
    ['old_defaults', 'on', { event: 'oldDefaults' }],
    ['in_the_way', 'on', { event: 'blocksDatabaseCommand' }],
  ]
  for (const [name, value, report] of released) {
    deepEqual(readOldReport(`allwrite.${name}`, value), report)
    deepEqual(oldReportMessages(report), parameterStatus(`allwrite.${name}`, value))
  }
  equal(readOldReport('TimeZone', 'UTC'), undefined)
})
