import { deepEqual, equal } from 'node:assert/strict'
import { test } from 'node:test'
import { findCrash, isCausedBy } from './crash.ts'

test('only a crash since the last start of the server names a backend', () => {
  const crash = 'LOG:  client backend (PID 41) was terminated by signal 11: Segmentation fault\n'
  const start = 'LOG:  starting PostgreSQL 18.1 on x86_64\n'
  deepEqual(findCrash(start + crash), { pid: 41, signal: 11 })
  deepEqual(findCrash(crash), { pid: 41, signal: 11 })
  equal(findCrash(crash + start), undefined)
})

test('the crash of a parallel worker is attributed to the sessions that run its statement', () => {
  const crash = findCrash(`LOG:  background worker "parallel worker" (PID 7) was terminated by signal 9: Killed
DETAIL:  Failed process was running: select\n\t sum(n) from big;
LOG:  terminating any other active server processes`)!
  deepEqual([isCausedBy(crash, 1, 'select\n sum(n) from big'), isCausedBy(crash, 2, 'select\n 1')], [true, false])
  deepEqual(findCrash('LOG:  client backend (PID 8) exited with exit code 2\n'), { pid: 8, signal: 3 })
})
