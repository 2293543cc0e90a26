import { deepEqual, equal } from 'node:assert/strict'
import { test } from 'node:test'
import { findCrash } from './crash.ts'

test('only a crash since the last start of the server names a backend', () => {
  const crash = 'LOG:  client backend (PID 41) was terminated by signal 11: Segmentation fault\n'
  const start = 'LOG:  starting PostgreSQL 18.1 on x86_64\n'
  deepEqual(findCrash(start + crash), { pid: 41, signal: 11 })
  deepEqual(findCrash(crash), { pid: 41, signal: 11 })
  equal(findCrash(crash + start), undefined)
})
