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

test('a restored ID replaces only the value of the sequence that produced it, and an unknown value is forgotten', () => {
  const after = (restored: Record<string, Record<string, string> | undefined>): string => {
    const values = new SequenceValues()
    const maps = Object.entries(restored).map(([oid, ids]) => [oid, ids && new Map(Object.entries(ids))] as const)
    values.recordRestored('{"1": "7", "2": "9", "3": "9", "last": "9"}', new Map(maps))
    return values.setting
  }
  equal(after({ 2: { 7: '5', 9: '6' } }), '{"1":"7","2":"6","3":"9","last":"6"}')
  equal(after({ 1: { 7: '5' }, 2: {} }), '{"1":"5","2":"9","3":"9","last":"9"}')
  equal(after({ 2: { 9: '6' }, 3: {} }), '{"1":"7","2":"6","3":"9"}')
  equal(after({ 2: undefined }), '{"1":"7","3":"9"}')
})
