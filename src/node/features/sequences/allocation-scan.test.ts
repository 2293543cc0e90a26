import assert from 'node:assert/strict'
import { test } from 'node:test'
import type { ClassifiedStatement } from '../../statement/contract.ts'
import { findAllocatingNames } from './allocation-scan.ts'

/** Builds a classified statement with only the fields that `findAllocatingNames` reads. */
const statement = (text: string, opaque = false): ClassifiedStatement =>
  ({ kind: 'write', text, opaque }) as unknown as ClassifiedStatement

const cases: Record<string, readonly string[]> = {
  'insert into t default values': ['t'],
  'INSERT INTO "App"."Odd name"(a) values ($1)': ['"App"."Odd name"'],
  'with a as (insert into x.t select 1 returning id) insert into u select id from a': ['x.t', 'u'],
  [`select nextval('public.s'::regclass)`]: ['public.s'],
  'copy größe (a) from stdin': ['größe'],
  'insert into ग्राहक values (1)': ['ग्राहक'],
  'update t set a = 1': [],
  'update t set a = default': ['t'],
  'lock table t': [],
}
for (const [text, names] of Object.entries(cases)) {
  test(`names that may lead to sequences are found in: ${text}`, () => {
    assert.deepEqual(
      findAllocatingNames(statement(text)).filter((name) => !['as', 'values'].includes(name)),
      names,
    )
  })
}

test('for a statement that runs opaque code, called functions and tables with triggers are also returned', () => {
  assert.deepEqual(findAllocatingNames(statement('select app.add_user($1)', true)), ['app.add_user'])
  assert.deepEqual(findAllocatingNames(statement('update only t set a = 1', true)), ['*t'])
  assert.deepEqual(findAllocatingNames(statement('delete from "T" where a = 1', true)), ['*"T"', '?"T"'])
  assert.deepEqual(findAllocatingNames(statement('select a, b from s.v, w join x on true', true)), ['?s.v', '?w', '?x'])
})

test('a name never has part of a character of a multibyte client encoding', () => {
  const kana = Buffer.from([0xa4, 0xe9]).toString('latin1')
  assert.deepEqual(findAllocatingNames(statement(`execute q${kana} (1)`, true)), [`q${kana}`])
  assert.deepEqual(findAllocatingNames(statement(`${' '.repeat(16_370)}insert into t${kana}`, true)), ['t'])
})

test('long SQL strings without names are scanned quickly', () => {
  for (const piece of ['a', 'a$', '"', ' ', 'into ', 'a.', 'é'])
    for (const text of [piece.repeat(16_000), `insert into t values ('${piece.repeat(16_000)}')`]) {
      const start = performance.now()
      findAllocatingNames(statement(text, true))
      assert.ok(performance.now() - start < 200, piece)
    }
})
