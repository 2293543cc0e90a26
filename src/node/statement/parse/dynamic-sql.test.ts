import assert from 'node:assert/strict'
import { before, test } from 'node:test'
import { loadParser } from '../../parser/parser.ts'
import { runsGivenSql } from './dynamic-sql.ts'

before(loadParser)

test('code may run a given command if a command begins with a value from outside', () => {
  for (const code of [
    'begin execute command; end',
    'begin execute $1; end',
    `begin execute format('%s', command); end`,
    `begin execute 'set role a; ' || command; end`,
    `declare sql text := 'select 1'; begin if true then sql := command; end if; execute (sql); end`,
    `declare sql text := ''; begin sql := sql || command; execute sql; end`,
    'declare sql text; begin foreach sql in array commands loop execute sql; end loop; end',
    'declare sql text; begin select command into sql from jobs; execute sql; end',
  ])
    assert.equal(runsGivenSql(code), true, code)
})

test('code runs no given command if each command begins with its own words', () => {
  for (const code of [
    `begin execute format('insert into %I values (%L)', name, comment); end`,
    `begin execute 'delete from ' || quote_ident(name); end`,
    `declare sql text := 'select 1'; begin sql := sql || condition; execute sql; end`,
    `declare a text; b text; begin select 'update t set ' || x into a; b := a; execute b using comment; end`,
    'begin return query execute command; end',
  ])
    assert.equal(runsGivenSql(code), false, code)
})
