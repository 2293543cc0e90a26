import assert from 'node:assert/strict'
import { test } from 'node:test'
import { loadParser } from '../../parser/parser.ts'
import { checkWatermarks } from './watermarks.ts'

await loadParser()

/** Returns the operands that the rewrite has wrapped. */
const checkedIn = (condition: string): string[] =>
  Array.from(
    checkWatermarks(`select 'ä' from t where ${condition} order by 1`).matchAll(/coalesce\((.*?), NULL::/g),
    ([, operand]) => operand ?? '',
  )

test('the whole lower bound of an xmin is checked, whatever its form', () => {
  for (const bound of ['5', '$1', `'5'::bigint % 4294967296`, '($1)::int8 - 1', '(select max(w) from state)', '-1']) {
    for (const left of ['xmin::text::bigint >', 'cast(t.xmin::text as numeric)>=', 'age(xmin) <='])
      assert.deepEqual(checkedIn(`${left} ${bound} and id > 0`), [bound], `${left} ${bound}`)
    assert.deepEqual(checkedIn(`xmin::text::int8 between ${bound} and 9`), [bound])
  }
})

test('other comparisons stay as they are', () => {
  for (const condition of [
    'xmin::text::bigint = 5',
    'xmin::text::bigint < 5',
    `xmin::text > '5'`,
    'age(xmin) > 5',
    'xmin::text::bigint > all (array[5])',
    'id::text::bigint > 5',
  ])
    assert.deepEqual(checkedIn(condition), [], condition)
})
