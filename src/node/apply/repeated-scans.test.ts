import assert from 'node:assert/strict'
import { test } from 'node:test'
import { firstDatabase } from '../../core/ids.ts'
import {
  deleteMessage,
  insertMessage,
  payloadOf,
  relationBody,
  relationMessage,
} from '../../wire/pgoutput/testing/fixtures.ts'
import type { Relation, RelationCatalog } from '../catalog/relations.ts'
import { makeRecord } from '../order/testing/fixtures.ts'
import { createRepeatedScanDetector } from './repeated-scans.ts'

const relation = (name: string, indexed: boolean) =>
  ({ schema: 'public', name, root: { schema: 'public', name }, indexed }) as Relation
const catalog = {
  relations: [relation('log', false), relation('sale', true)],
  find: () => undefined,
  findByOid: () => undefined,
} satisfies RelationCatalog
const manyScans = createRepeatedScanDetector(catalog, firstDatabase)

const recordOf = (table: string, message: (i: number) => Buffer, count: number) => {
  const body = relationBody('public', table, 'f', [['n', 23, true]])
  const messages = Array.from({ length: count }, (_, i) => message(i))
  return makeRecord({ changes: { kind: 'inline', bytes: payloadOf([relationMessage(0, body), ...messages]) } })
}
const gone = (i: number) => deleteMessage(0, 'O', [String(i)])
const added = (i: number) => insertMessage(0, [String(i)])

test('many changes to an unindexed table bypass the worker, but few changes, inserts and indexed tables do not', () => {
  assert.equal(manyScans(recordOf('log', gone, 1_000)), true)
  assert.equal(manyScans(recordOf('log', gone, 5)), false)
  assert.equal(manyScans(recordOf('log', added, 1_000)), false)
  assert.equal(manyScans(recordOf('sale', gone, 1_000)), false)
})
