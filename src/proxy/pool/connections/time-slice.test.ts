import { deepEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { TimeSlice } from './time-slice.ts'

test('only a client that continues at once keeps its connection, and only for one slice', () => {
  const slice = new TimeSlice()
  let nowMs = 0
  const run = (thinkMs: number, transactionMs: number, waits = false) => {
    slice.requested((nowMs += thinkMs), waits)
    return slice.released((nowMs += transactionMs), transactionMs)
  }
  deepEqual([run(1, 10, true), run(6, 10), run(1, 200), run(1, 30), run(1, 10), run(1, 10, true)], [5, 0, 20, 0, 0, 5])
})
