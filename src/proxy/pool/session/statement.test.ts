import { deepEqual, equal, notEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { bodyOfCopy, namedStatement, recordDescription, type Statement } from './statement.ts'

function typesOf(...oids: number[]): Buffer {
  const types = Buffer.alloc(2 + 4 * oids.length)
  types.writeUInt16BE(oids.length)
  for (const [at, oid] of oids.entries()) types.writeUInt32BE(oid, 2 + 4 * at)
  return types
}

const bodyOf = (sql: string, ...oids: number[]): Buffer => Buffer.concat([Buffer.from(`${sql}\0`), typesOf(...oids)])

function described(body: Buffer, parameters = typesOf()): Statement {
  const statement = namedStatement(new Map(), body)
  recordDescription(statement, { digest: '', parameters, hasUserDefinedType: false })
  return statement
}

test('equal statements share a name under equal settings only', () => {
  const nameUnder = (...settings: [string, string][]) =>
    namedStatement(new Map(settings), bodyOf('select 1')).serverName
  equal(nameUnder(), nameUnder(['application_name', 'job']))
  notEqual(nameUnder(), nameUnder(['search_path', 's']))
})

test('only a statement that settings cannot affect is shared under all settings', () => {
  const depends = (sql: string): boolean => described(bodyOf(sql)).dependsOnSettings
  for (const sql of [
    "select date '1/2/3'",
    'select $$1/2/3$$::date',
    'select $a$1$a$',
    'select 1 as é',
    'select v = NULL',
  ])
    equal(depends(sql), true, sql)
  for (const sql of ['select v from t where id = $1', 'select v is null, v IS NOT NULL'])
    equal(depends(sql), false, sql)
})

test('a copy declares the inferred built-in types, and keeps the types that the client declared', () => {
  const sql = 'select $1, $2, $3, $4'
  const statement = described(bodyOf(sql, 0, 20_000), typesOf(23, 0, 25, 0))
  deepEqual(bodyOfCopy(statement), bodyOf(sql, 23, 20_000, 25, 0))
})
