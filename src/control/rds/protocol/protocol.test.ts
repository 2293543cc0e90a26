import assert from 'node:assert/strict'
import { test } from 'node:test'
import { parseQuery } from '../../../aws/sigv4.ts'
import { pageOf } from './listing.ts'
import { Parameters } from './parameters.ts'
import { NamedList, xmlDocument } from './xml.ts'

const parse = (form: string): Parameters => new Parameters(parseQuery(form))

test('a list is read in the order of its numbers, and an empty list differs from an absent one', () => {
  assert.deepEqual(parse('Ids.Id.2=b&Ids.Id.1=a&IdsMore.Id.3=c').texts('Ids'), ['a', 'b'])
  assert.deepEqual(parse('Ids=').texts('Ids'), [])
  assert.equal(parse('').texts('Ids'), undefined)
})

test('a malformed list is rejected rather than shortened', () => {
  for (const form of ['Ids=a', 'Ids.1=a', 'Ids.Id.0=a', 'Ids.Id.1=a&Ids.Id.3=c', 'Ids.Id.1=a&Ids.member.2=b'])
    assert.throws(() => parse(form).texts('Ids'), /must be a list/, form)
})

test('a time without an offset is in UTC, and a number is not a time', () => {
  for (const time of ['2026-05-01T12:30:00', '2026-05-01T12:30:00.000000Z', '2026-05-01T14:30:00%2B02:00'])
    assert.equal(parse(`To=${time}`).time('To'), Date.UTC(2026, 4, 1, 12, 30))
  for (const time of ['5', 'yesterday', '2026-13-01T00:00:00Z'])
    assert.throws(() => parse(`To=${time}`).time('To'), /ISO 8601/)
})

test('a deletion between two pages skips no item', () => {
  const { page, Marker } = pageOf(['c', 'a', 'b', 'd'], parse('MaxRecords=2'), String)
  assert.deepEqual(page, ['a', 'b'])
  const next = pageOf(['c', 'd'], parse(`MaxRecords=2&Marker=${Marker}`), String)
  assert.deepEqual(next, { page: ['c', 'd'], Marker: undefined })
})

test('an invented or truncated marker is rejected', () => {
  const { Marker = '' } = pageOf(['first', 'second'], parse('MaxRecords=1'), String)
  for (const marker of ['nonsense', '!', Marker.slice(0, -2)])
    assert.throws(() => pageOf(['a'], parse(`Marker=${marker}`), String), /Marker must be/, marker)
})

test('text stays text in XML', () => {
  assert.equal(
    xmlDocument('R', 'ns', { Absent: undefined, List: new NamedList('Item', ['</R>&\r\0😀']), Plain: [false] }),
    '<R xmlns="ns"><List><Item>&#60;/R&#62;&#38;&#13;\uFFFD😀</Item></List><Plain><member>false</member></Plain></R>\n',
  )
})
