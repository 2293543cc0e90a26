import assert from 'node:assert/strict'
import { test } from 'node:test'
import { loadParser } from '../../node/parser/parser.ts'
import { discardsData } from './discards-data.ts'

test('DDL that can discard newer data is recognized, however it is spelled', async () => {
  await loadParser()
  const discarding = [
    '/* x */ DROP TABLE t',
    'alter table t add a int, drop b',
    'alter table t alter a type int2',
    'drop type mood cascade',
    'drop database d',
    'alter sequence s restart with 5',
    'alter table t alter id restart',
    'alter table t rename to old',
    'alter table t detach partition p',
    'create or replace view v as select',
    'alter role r nologin',
    'not SQL',
  ]
  const keeping = [
    'create table t (a int references u on delete cascade)',
    'drop index i',
    'drop view v',
    `comment on table t is 'drop table t'`,
    'alter table t add a int',
  ]
  assert.deepEqual(
    [...discarding, ...keeping].filter((sql) => discardsData(sql)),
    discarding,
  )
})
