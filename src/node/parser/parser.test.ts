import assert from 'node:assert/strict'
import { before, test } from 'node:test'
import { loadParser, parse } from './parser.ts'

before(loadParser)

const sourcesOf = (sql: string) => {
  const parsed = parse(sql)
  assert(parsed.kind === 'statements')
  return parsed.pieces.map(({ source, offset }) => [source, offset])
}

test('the source of a statement has spaces in place of the empty statements before it', () => {
  assert.deepEqual(sourcesOf('; call p()'), [['  call p()', 0]])
  assert.deepEqual(sourcesOf('/* é */;;call p();'), [['/* é */  call p();', 0]])
})

test('the source of a single statement keeps its comments', () => {
  for (const sql of ['/* a; b */ call p();', '/* éééé */end;']) assert.deepEqual(sourcesOf(sql), [[sql, 0]])
})
