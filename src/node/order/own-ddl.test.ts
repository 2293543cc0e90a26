import assert from 'node:assert/strict'
import { test } from 'node:test'
import { firstDatabase, position } from '../../core/ids.ts'
import { onDatabase, onPartitionKeys, onWriters, type Footprint } from '../capture/footprint.ts'
import { OwnDdl } from './own-ddl.ts'

const having = (...effects: string[]): Footprint => ({ effects: new Set(effects), hazards: new Map() })
const fearing = (hazard: string, lsn = 0): Footprint => ({ effects: new Set(), hazards: new Map([[hazard, lsn]]) })
const passes = (ddl: OwnDdl, early: number, footprint?: Footprint, late = early): boolean =>
  ddl.isIndependent(
    { early: position(early), late: position(late), schemaChange: footprint !== undefined },
    firstDatabase,
    footprint,
  )

test('a command depends on concurrent DDL unless it began after that had taken effect', async () => {
  const ddl = new OwnDdl()
  ddl.add(position(5), having('a'))
  assert.deepEqual([passes(ddl, 4, fearing('a', 100)), passes(ddl, 4, fearing('b'))], [false, true])
  await ddl.applied(position(5), () => Promise.resolve(100))
  assert.deepEqual([passes(ddl, 4, fearing('a', 99)), passes(ddl, 4, fearing('a', 100))], [false, true])
})

test('row changes depend on DDL that may change their encoding or their keys', () => {
  const ddl = new OwnDdl()
  ddl.add(position(5), having(onWriters(firstDatabase)))
  ddl.add(position(7), having(onPartitionKeys(firstDatabase)))
  assert.deepEqual([passes(ddl, 4, undefined, 7), passes(ddl, 5), passes(ddl, 5, undefined, 7)], [false, false, true])
})

test('a transaction count depends only on commands that may remove its database', () => {
  const ddl = new OwnDdl()
  const keeps = (early: number): boolean => ddl.keepsDatabase(firstDatabase, position(early))
  ddl.add(position(5), having(onWriters(firstDatabase)))
  assert.equal(keeps(4), true)
  ddl.add(position(6), having(onDatabase(firstDatabase)))
  assert.deepEqual([keeps(5), keeps(6)], [false, true])
})

test('no record is independent of DDL whose effects are unknown or forgotten', () => {
  const ddl = new OwnDdl(2)
  ddl.add(position(5), having('a', 'b'))
  ddl.add(position(6), having('c'))
  assert.deepEqual([passes(ddl, 4), passes(ddl, 5)], [false, true])
  ddl.add(position(7), undefined)
  assert.equal(passes(ddl, 6), false)
})

test('concurrent commands do not exceed the limit on databases', () => {
  const ddl = new OwnDdl()
  ddl.add(position(5), { ...having(), freeDatabases: 2 })
  assert.deepEqual(
    [1, 2].map((freeDatabases) => passes(ddl, 4, { ...having(), freeDatabases })),
    [false, true],
  )
})
