/** Checks the tester's samples and comparisons on one plain server, in which two databases stand for two servers. */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import type pg from 'pg'
import { startPlainServer, type PlainServer } from '../plain-server.ts'
import { compareCatalogs, compareContents, compareLookups } from './compare.ts'
import { connectInspector } from './environment.ts'
import { createFixtures, fixtures } from './fixtures.ts'
import { createSchema } from './history.ts'
import { rowsOf } from './sessions.ts'
import { samples, rejectedTypes } from './values.ts'

let server: PlainServer
let plain: pg.Client
let node: pg.Client
before(async () => {
  server = await startPlainServer()
  plain = await connectInspector(server.url)
  await plain.query('CREATE ROLE app')
  await plain.query('CREATE DATABASE node')
  node = await connectInspector(server.url.replace(/postgres$/, 'node'))
})
after(async () => {
  await Promise.all([plain?.end(), node?.end()])
  await server?.[Symbol.asyncDispose]()
})

/** Creates an empty schema in both databases, and runs `sql` there. */
const prepare = async (sql: string): Promise<void> => {
  for (const client of [plain, node]) await client.query(`DROP SCHEMA IF EXISTS h CASCADE; ${createSchema}; ${sql}`)
}

test('every built-in type has valid samples, and equal values compare as equal', async () => {
  await prepare(
    createFixtures(new Set(Object.keys(fixtures)))
      .map(({ sql }) => sql)
      .join('; '),
  )
  const all = Object.entries(samples)
  const columns = all.map(([name, { type }]) => `"${name}" ${type}`)
  const inserts = all.flatMap(([name, { values }]) =>
    values.map((value) => `INSERT INTO t ("${name}") VALUES (${value})`),
  )
  for (const client of [plain, node])
    await client.query(`CREATE TABLE t (${columns.join(', ')}); ${inserts.join('; ')}`)
  const missing = await rowsOf(
    plain,
    `SELECT typname FROM pg_type t WHERE typnamespace = 'pg_catalog'::regnamespace AND typtype NOT IN ('c', 'p')
       AND NOT EXISTS (SELECT FROM pg_type WHERE typarray = t.oid)
       AND oid NOT IN (SELECT atttypid FROM pg_attribute WHERE attrelid = 't'::regclass AND attnum > 0) ORDER BY 1`,
  )
  assert.deepEqual(missing.flat(), rejectedTypes)
  await compareContents(plain, [{ name: 'n1', client: node }])
})

for (const [type, expected, actual] of [
  ['xml', `'<?xml version="1.0"?><a/>'`, `'<a/>'`],
  ['xml[]', `ARRAY['<?xml version="1.0"?><a/>'::xml]`, `'{<a/>}'`],
  ['letter', `ROW('<?xml version="1.0"?><a/>', 1)`, `ROW('<a/>', 1)`],
  ['tsquery', `'a & (b & c)'`, `'a & b & c'`],
  ['numeric', '1.0', '1.00'],
  ['text', `''`, 'NULL'],
] as const) {
  test(`the comparison finds the ${type} value ${actual} in place of ${expected}`, async () => {
    await prepare(`${fixtures.letter.join('; ')}; CREATE TABLE t (id int, v ${type})`)
    await plain.query(`INSERT INTO t VALUES (1, ${expected})`)
    await node.query(`INSERT INTO t VALUES (1, ${actual})`)
    await assert.rejects(compareContents(plain, [{ name: 'n1', client: node }]), { signature: /^values of \(?v\b/ })
  })
}

test('the comparison finds a repeated row and a missing constraint', async () => {
  const replicas = [{ name: 'n1', client: node }]
  await prepare('CREATE TABLE t (id int); INSERT INTO t VALUES (1)')
  await node.query('INSERT INTO t VALUES (1)')
  await assert.rejects(compareContents(plain, replicas), { signature: 'rows of t differ' })
  await plain.query('ALTER TABLE t ADD CHECK (id > 0)')
  await assert.rejects(compareCatalogs(plain, replicas, 0), { signature: 'the catalogs differ in constraints' })
})

test('the comparison finds a row that is missing from an index', async () => {
  const define = (body: string): string =>
    `CREATE OR REPLACE FUNCTION f(i int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN ${body}; END'`
  await prepare(`${define('i')}; CREATE TABLE t (id int); CREATE INDEX ON t (f(id))`)
  await plain.query('INSERT INTO t VALUES (1)')
  await node.query(`${define('-i')}; INSERT INTO t VALUES (1); ${define('i')}`)
  await assert.rejects(compareLookups(plain, [{ name: 'n1', client: node }]), {
    signature: 'a lookup by key finds other rows',
  })
})
