import assert from 'node:assert/strict'
import { test } from 'node:test'
import { parseCommand } from '../../catalog/renames.ts'
import { loadParser } from '../../parser/parser.ts'
import { rowAccessOf } from './row-access.ts'

await loadParser()

const accessOf = (sql: string) => {
  const { type, body, node } = parseCommand(sql)!
  return rowAccessOf(type, body, node)
}

test('a column counts as fixed only if every changed row must have one of a few values', () => {
  for (const [sql, equal] of [
    ['update t set a = 1 where id = $1 and 2 = t.b and c > 3', ['id', 'b']],
    ['delete from t where id in (1, 2) and b = any ($1)', ['id', 'b']],
    ['with d as (delete from t where id = 1 returning *) select * from d', ['id']],
    ['update t set a = 1 where id = 1 or b = 2', []],
    ['update t set a = 1 where id not in (1)', []],
    ['update t set a = 1 from u where t.id = u.id', []],
    ['delete from t where id = any (select id from u)', []],
    ['merge into t using u on t.id = u.id when matched then delete', []],
  ] as const)
    assert.deepEqual(accessOf(sql)?.changed[0]?.equal, equal, sql)
})

test('a copy reads rows or a definition from one table into another permanent one', () => {
  const sources = (sql: string) => accessOf(sql)?.copy?.from.map(({ name }) => name)
  for (const sql of [
    'insert into shadow select lower(a) from only t',
    'insert into totals select a, count(*) from t group by a',
    'create table shadow as table t',
    'create table shadow (like t)',
  ])
    assert.deepEqual(sources(sql), ['t'], sql)
  for (const sql of [
    'insert into t values (1)',
    'insert into u select max(a) from t',
    'create temp table u as table t',
  ])
    assert.equal(sources(sql), undefined, sql)
})
