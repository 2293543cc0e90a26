import { deepEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { mayBeClockInput } from './clock-input.ts'

test('the special inputs of date and time types are recognized, and ordinary text is not', () => {
  const special = ['now', ' NOW() ', 'tomorrow 10:00 Europe/Paris', 'today allballs', '[now,infinity)', '{today,NULL}']
  const ordinary = ['', '2027-01-01', 'snow', 'Now hiring', 'Today only', `now ${'1 '.repeat(100)}`]
  deepEqual([...special, ...ordinary].filter(mayBeClockInput), special)
})
