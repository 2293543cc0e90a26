import { equal } from 'node:assert/strict'
import { test } from 'node:test'
import { SequenceValues } from './sequence-values.ts'

function committed(report: string): SequenceValues {
  const values = new SequenceValues()
  values.record(report)
  values.endTransaction()
  return values
}

test('a report replaces the values that it names, and removes those that could not be read', () => {
  const values = committed('{"1": "10", "2": "20", "3": "30", "last": "30"}')
  values.record('{"1": "11", "2": null, "last": "11"}')
  equal(values.setting, '{"1":"11","3":"30","last":"11"}')
})

test('a replay starts with the values from before its transaction', () => {
  const values = committed('{"1": "10", "last": "10"}')
  values.record('{"1": "11", "last": "11"}')
  values.rewind()
  equal(values.setting, '{"1":"10","last":"10"}')
})

test('if a transaction may have allocated values and ends without a report, no outdated value is kept', () => {
  const values = committed('{"1": "10", "last": "10"}')
  values.record('')
  values.endTransaction()
  equal(values.setting, '')
})

test('restored IDs replace the replayed ones, unless two sequences may have produced them', () => {
  const values = new SequenceValues()
  const originals = new Map([
    ['7', '5'],
    ['9', '6'],
  ])
  values.recordRestored('{"1": "7", "2": "9", "3": "9", "4": "40", "last": "9"}', originals)
  equal(values.setting, '{"1":"5","4":"40","last":"6"}')
})
