import { deepEqual, equal, ok } from 'node:assert/strict'
import { test } from 'node:test'
import { isStatementOf, mayBeInternalSql } from './internal-sql.ts'
import { compactRows, normalizeStatement } from './load.ts'

test('statements that differ only in their constants or in the length of a list get one text', () => {
  for (const [expected, ...texts] of [
    ['update t set a = a + ?', ' update t\n set a = a + -5; ', "update t set a = a + 'secret' -- secret"],
    ['select where a in (?, …)', 'select where a in (1,2)', 'select where a in ($1, $2, $3)'],
    ['insert into t values (?, …)', "insert into t values (1, 'a')", "insert into t values (1, 'a'), (-2, 'b')"],
  ])
    for (const text of texts) equal(normalizeStatement(text), expected)
  equal(normalizeStatement(`select ${'😀'.repeat(500)}`), `select ${'😀'.repeat(246)}…`)
})

test('a sample of many different sessions is bounded, and keeps its total and its largest row', () => {
  const row = { wait: 'CPU', statement: 'hot', role: 'app', database: 'shop', count: 1 }
  const others = Array.from({ length: 1_000 }, (_, index) => ({ ...row, statement: `s${index}`, role: `r${index}` }))
  const rows = compactRows([...others, row, row])
  deepEqual([rows[0], rows.length, rows.reduce((sum, { count }) => sum + count, 0)], [{ ...row, count: 2 }, 61, 1_002])
})

test('Allwrite’s own SQL is recognized, and a script that begins with the same words is not', () => {
  for (const sql of ['BEGIN READ WRITE', 'COMMIT', 'SET LOCAL lock_timeout = 10', 'SELECT allwrite.end_quiet()'])
    ok(mayBeInternalSql(sql), sql)
  for (const sql of ['begin; update t set a = 1', 'select * from smallwrite_log', 'update t set a = 1'])
    ok(!mayBeInternalSql(sql), sql)
})

test('a statement inside one of Allwrite’s functions is recognized, unless it is too short to be distinctive', () => {
  const sources = ['BEGIN SELECT array_agg(seqrelid) INTO ids FROM pg_sequence WHERE seqcache > 1; PERFORM now(); END']
  ok(isStatementOf(sources, 'SELECT array_agg(seqrelid)          FROM pg_sequence WHERE seqcache > $1'))
  ok(!isStatementOf(sources, 'SELECT array_agg(seqrelid) FROM pg_sequence WHERE seqmax > $1'))
  ok(!isStatementOf(sources, 'SELECT now()'))
})
