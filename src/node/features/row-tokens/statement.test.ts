import assert from 'node:assert/strict'
import { before, test } from 'node:test'
import { loadParser, parse } from '../../parser/parser.ts'
import { withRowTokens } from './statement.ts'

before(() => loadParser())

const rewritten = (sql: string): string => {
  const parsed = parse(sql)
  assert.equal(parsed.kind, 'statements')
  const piece = parsed.kind === 'statements' ? parsed.pieces.at(-1) : undefined
  assert.ok(piece)
  return withRowTokens(piece, { isSystemRelation: (name) => name.startsWith('pg_') }) ?? 'as it is'
}

test('xmin becomes a cluster-wide row version when returned or compared with a value, and keeps its column name', () => {
  const cases = {
    'select xmin::text from t where id = $1':
      'select (SELECT allwrite.row_version("t".*) AS xmin)::text from t where id = $1',
    'SELECT b."Id", b.xmin FROM "Blogs" AS b WHERE b."Id" = $1 LIMIT 2':
      'SELECT b."Id", (SELECT allwrite.row_version("b".*) AS xmin) FROM "Blogs" AS b WHERE b."Id" = $1 LIMIT 2',
    'UPDATE "Blogs" SET "Name" = $1 WHERE "Id" = $2 AND xmin = $3 RETURNING xmin':
      'UPDATE "Blogs" SET "Name" = $1 WHERE "Id" = $2 AND allwrite.row_version("Blogs".*) = $3 RETURNING (SELECT allwrite.row_version("Blogs".*) AS xmin)',
    'insert into "ä" as x values (1) returning xmin':
      'insert into "ä" as x values (1) returning (SELECT allwrite.row_version("x".*) AS xmin)',
    'select s.xmin from (select a.xmin from a join b using (id)) s':
      'select s.xmin from (select (SELECT allwrite.row_version("a".*) AS xmin) from a join b using (id)) s',
  }
  for (const [sql, expected] of Object.entries(cases)) assert.equal(rewritten(sql), expected)
})

test('a statement is rewritten in the same way wherever it stands in a query string', () => {
  for (const sql of ['select xmin, ctid from t', "update t set a = 1 where xmin = '7'"])
    for (const earlier of ['begin; ', "select 'é';", ';']) assert.equal(rewritten(earlier + sql).trim(), rewritten(sql))
})

test('ctid becomes a cluster-wide row locator when returned or compared with a value', () => {
  const place = `(SELECT allwrite.row_place('"note"'::pg_catalog.regclass, "note".ctid, "note".*) AS ctid)`
  const cases = {
    'select ctid, t from note order by t': `select ${place}, t from note order by t`,
    'select ctid from note order by ctid': `select ${place} from note order by "note".ctid`,
    'delete from s.note where ctid = $1::tid returning t': `delete from s.note where ctid = (SELECT allwrite.place_here('"s"."note"'::pg_catalog.regclass, $1::pg_catalog.tid))::pg_catalog.tid::tid returning t`,
    'delete from note where ctid not in ($1, $2) and t > 1': `delete from note where ctid <> ALL ((SELECT allwrite.place_here('"note"'::pg_catalog.regclass, ARRAY[$1, $2]::pg_catalog.tid[]))::pg_catalog.tid[]) and t > 1`,
    'delete from note where ctid = any($1)': `delete from note where ctid = any((SELECT allwrite.place_here('"note"'::pg_catalog.regclass, ($1)::pg_catalog.tid[]))::pg_catalog.tid[])`,
  }
  for (const [sql, expected] of Object.entries(cases)) assert.equal(rewritten(sql), expected)
})

test('statements that need the local server’s xmin or ctid are not rewritten', () => {
  for (const sql of [
    'select id from t',
    'select xmin from pg_class',
    'select xmin, relname from pg_catalog.pg_class where xmin = $1',
    'select age(xmin) from t',
    'select xmin, id from t where xmin::text::bigint > $1',
    'delete from t where ctid in (select ctid from t limit 5)',
    'delete from t a using t b where a.ctid < b.ctid and a.x = b.x',
    "select ctid, x from t where ctid > '(0,1)' limit 10",
    'with t as (select 1 as xmin) select xmin from t',
    'with d as (select ctid from t limit 1) delete from t using d where t.ctid = d.ctid',
  ])
    assert.equal(rewritten(sql), 'as it is', sql)
})
