/** A replay that fails for a reason local to one node is remedied there, and the node is not rebuilt (G7). */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { needsCluster as skip } from '#testing/cluster.ts'
import { assertSameCatalogs } from '#testing/equality.ts'
import { outcomeOf } from '#testing/errors.ts'
import { useCluster } from '../../system/rules-cluster.ts'

const bench = useCluster({ nodes: 2 })

const blockers: Record<string, readonly [create: string, temporary: string, change: string]> = {
  'DROP TABLE': ['CREATE TABLE a (i int)', 'CREATE TEMP VIEW v AS TABLE a', 'DROP TABLE a'],
  'a type change': ['CREATE TABLE b (i int)', 'CREATE TEMP VIEW v AS TABLE b', 'ALTER TABLE b ALTER i TYPE bigint'],
  'ADD COLUMN': ['CREATE TABLE c (i int)', 'CREATE TEMP TABLE heir () INHERITS (c)', 'ALTER TABLE c ADD j int'],
  'DROP TYPE': [`CREATE TYPE d AS ENUM ('x')`, 'CREATE TEMP TABLE u (v d)', 'DROP TYPE d'],
  'DROP ROLE': ['CREATE ROLE e', 'SET ROLE e; CREATE TEMP TABLE mine ()', 'DROP ROLE e'],
}

for (const [name, [create, temporary, change]] of Object.entries(blockers))
  test(`${name} ends the session on another node whose temporary object is in its way`, { skip }, async () => {
    const changesBefore = bench.cluster().changes.length
    await bench.setUp(create)
    await bench.withClient(2, async (bystander) => {
      await bench.withClient(2, async (owner) => {
        await owner.query(temporary)
        await bench.setUp(change)
        assert.notEqual(await outcomeOf(owner.query('SELECT 1')), 'ok')
      })
      assert.equal(await outcomeOf(bystander.query('SELECT 1')), 'ok')
    })
    await assertSameCatalogs(bench.cluster())
    assert.deepEqual(bench.cluster().changes.slice(changesBefore), [])
  })
