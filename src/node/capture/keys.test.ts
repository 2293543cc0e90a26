import assert from 'node:assert/strict'
import test from 'node:test'
import { createCertifier } from '../../core/certifier.ts'
import { incarnation, nodeId, position, xid } from '../../core/ids.ts'
import { keyBytes, KeyFlag, LockMode } from '../../core/writeset.ts'
import type { Relation as StreamRelation, RowChange, Value } from '../../wire/pgoutput/messages.ts'
import { catalogOf, splitList } from './testing/catalog.ts'
import { rowKeysMax } from './key-set.ts'
import type { ConflictScope } from '../catalog/ddl-scopes.ts'
import { createRootChangeDetector } from '../apply/moved-rows.ts'
import { firstDatabase } from '../../core/ids.ts'
import { createKeyExtractor, keyAt } from './keys.ts'
import type { RecordKeys } from './keys.ts'

const catalog = catalogOf({
  account: {
    columns: 'id int8, email text, balance numeric',
    indexes: [
      { name: 'account_pkey', on: 'id', primary: true },
      { name: 'account_email_key', on: 'email' },
    ],
  },
  payment: {
    columns: 'id int4, account int4, memo text',
    indexes: [{ name: 'payment_pkey', on: 'id', primary: true }],
    references: [{ columns: 'account', table: 'account', index: 'account_pkey', to: 'id' }],
  },
  // Referenced by its second unique index.
  member: {
    columns: 'id int4, nick text',
    indexes: [
      { name: 'member_pkey', on: 'id', primary: true },
      { name: 'member_nick_key', on: 'nick' },
    ],
  },
  badge: {
    columns: 'nick text',
    references: [{ columns: 'nick', table: 'member', index: 'member_nick_key', to: 'nick' }],
  },
  log: { columns: 'line text, n numeric, doc json' },
  slug: { columns: 'id int4, slug citext', indexes: [{ name: 'slug_key', on: 'slug' }] },
  job: {
    columns: 'id int4, worker text, done bool',
    indexes: [
      { name: 'job_pkey', on: 'id', primary: true },
      { name: 'job_worker', on: 'worker', partial: true },
    ],
  },
  place: { columns: 'id int4, rank int4', indexes: [{ name: 'place_rank', on: 'rank', deferrable: true }] },
  one: { columns: 'id int4, tag text', indexes: [{ name: 'one_tag', on: 'tag', nullsNotDistinct: true }] },
  booking: {
    columns: 'id int4, room int4, during tstzrange',
    indexes: [
      { name: 'booking_pkey', on: 'id', primary: true },
      { name: 'booking_excl', on: 'room, during', exclusion: true },
    ],
  },
  pair: { columns: 'a text, b text', indexes: [{ name: 'pair_pkey', on: 'a, b', primary: true }] },
  part_1: { columns: 'id int4', root: 'part', indexes: [{ name: 'part_pkey', on: 'id', primary: true }] },
  part_2: { columns: 'id int4', root: 'part' },
})
const extractor = createKeyExtractor(catalog)

const streams = new Map<string, StreamRelation>()
/**
 * Returns the relation as the stream would define it.
 * @param keys the columns of its replica identity; by default all of them (FULL)
 */
const stream = (name: string, keys?: string): StreamRelation => {
  const id = `${name} ${keys ?? ''}`
  const columns = catalog.find('public', name)?.columns ?? [{ name: 'x' }]
  const key = (column: string): boolean => keys === undefined || splitList(keys).includes(column)
  const made = streams.get(id) ?? {
    schema: 'public',
    name,
    identity: keys === undefined ? 'f' : 'd',
    columns: columns.map((column) => ({ name: column.name, key: key(column.name), typeOid: 0, typeModifier: -1 })),
  }
  streams.set(id, made)
  return made
}

type Cell = string | null | undefined
const tuple = (cells: readonly Cell[]): Value[] =>
  cells.map((cell) => (typeof cell === 'string' ? Buffer.from(cell) : cell))
type Feed = (keys: RecordKeys) => void
const change =
  (name: string, made: RowChange, keys?: string): Feed =>
  (record) =>
    record.row(stream(name, keys), made)
const insert = (name: string, ...cells: Cell[]): Feed =>
  change(name, { kind: 'insert', old: undefined, oldIsKey: false, new: tuple(cells) })
const remove = (name: string, ...cells: Cell[]): Feed =>
  change(name, { kind: 'delete', old: tuple(cells), oldIsKey: false, new: undefined })
const update = (name: string, old: readonly Cell[], cells: readonly Cell[]): Feed =>
  change(name, { kind: 'update', old: tuple(old), oldIsKey: false, new: tuple(cells) })
const both =
  (...feeds: Feed[]): Feed =>
  (record) =>
    feeds.forEach((feed) => feed(record))

const pack = (feed: Feed, schemaChange = false, isSchemaStable = false, keepsState = false): Uint8Array => {
  const record = extractor.begin({ schemaChange, isSchemaStable, keepsState })
  feed(record)
  return record.pack()
}

/**
 * Commits `first` on node 1 and certifies `second` from node 2. With `seen`, node 2 applied the first record between
 * the second's first lock and its end, so only keys with the `early` flag can still conflict.
 */
const judge = (
  first: Feed,
  second: Feed,
  options: { seen?: boolean; ddl?: 'first' | 'second' | 'both'; isSchemaStable?: boolean; keepsState?: boolean } = {},
) => {
  const certifier = createCertifier()
  let at = 0
  const give = (node: number, keys?: Uint8Array, late = 2): ReturnType<typeof certifier.certify> => {
    const id = { node: nodeId(node), incarnation: incarnation(1), number: 0 }
    const changes = { kind: 'inline' as const, bytes: new Uint8Array(0) }
    const record = { xid: xid(1n), early: position(2), late: position(late), schemaChange: false, changes }
    at++
    return certifier.certify(
      position(at),
      keys ? { ...id, kind: 'group', records: [{ ...record, keys }] } : { ...id, kind: 'fence' },
    )
  }
  give(1)
  give(2)
  give(1, pack(first, options.ddl !== undefined && options.ddl !== 'second'))
  return give(
    2,
    pack(second, options.ddl !== undefined && options.ddl !== 'first', options.isSchemaStable, options.keepsState),
    options.seen === true ? 3 : 2,
  )[0]!
}
const conflict = (...given: Parameters<typeof judge>): boolean => judge(...given).kind === 'abort'

const ann = ['1', 'ann@example.org', '10.00']
const bob = ['2', 'bob@example.org', '10.00']
const richAnn = ['1', 'ann@example.org', '99.00']

test('updates of the same row conflict, and updates of different rows do not', () => {
  assert.ok(conflict(update('account', ann, richAnn), update('account', ann, ['1', 'ann@example.org', '5'])))
  assert.ok(!conflict(update('account', ann, richAnn), update('account', bob, ['2', 'bob@example.org', '5'])))
})

test('a write that was applied before the second transaction ended does not conflict, because PostgreSQL ordered them (RULES 11)', () => {
  assert.ok(!conflict(update('account', ann, richAnn), update('account', richAnn, ann), { seen: true }))
})

test('inserts, updates and deletes that use the same value of a secondary unique index conflict', () => {
  const claims = [
    insert('account', '7', 'x@example.org', '0'),
    update('account', ann, ['1', 'x@example.org', '10.00']),
    update('account', ['3', 'x@example.org', '0'], ['3', 'free@example.org', '0']),
    remove('account', '8', 'x@example.org', '0'),
  ]
  for (const first of claims) {
    for (const second of [
      insert('account', '9', 'x@example.org', '0'),
      update('account', bob, ['2', 'x@example.org', '1']),
    ]) {
      assert.ok(conflict(first, second))
    }
  }
})

test('an update takes NO KEY UPDATE, or UPDATE if it changes a key column', () => {
  assert.deepEqual(modes(update('account', ann, richAnn), 'account'), ['noKeyUpdate'])
  assert.deepEqual(modes(update('account', ann, ['1', 'new@example.org', '1']), 'account'), [
    'update',
    'update',
    'update',
  ])
})

test('inserting a child conflicts with deleting its parent in either order, even if the insert was applied first', () => {
  const child = insert('payment', '5', '1', 'rent')
  assert.ok(conflict(child, remove('account', ...ann)))
  assert.ok(conflict(remove('account', ...ann), child))
  assert.ok(conflict(child, remove('account', ...ann), { seen: true }))
  assert.ok(!conflict(insert('account', ...ann), child, { seen: true }), 'it was there when the child was checked')
})

test('inserting a child conflicts neither with an update of its parent nor with another child', () => {
  const child = insert('payment', '5', '1', 'rent')
  assert.ok(!conflict(child, update('account', ann, richAnn)))
  assert.ok(!conflict(update('account', ann, richAnn), child))
  assert.ok(!conflict(child, insert('payment', '6', '1', 'rent')))
})

test('a foreign key adds a key only when it is set, not when it is NULL or unchanged', () => {
  assert.ok(!conflict(insert('payment', '5', null, 'rent'), remove('account', ...ann)))
  assert.ok(!conflict(update('payment', ['5', '1', 'a'], ['5', '1', 'b']), remove('account', ...ann)))
  assert.ok(conflict(update('payment', ['5', '2', 'a'], ['5', '1', 'a']), remove('account', ...ann)))
})

test('a row that one record updates and references is certified against the late position (RULES 11)', () => {
  const payment = both(update('account', ann, richAnn), insert('payment', '5', '1', 'rent'))
  const earlier = both(update('account', ann, richAnn), insert('payment', '4', '1', 'rent'))
  assert.ok(conflict(earlier, payment))
  assert.ok(!conflict(earlier, payment, { seen: true }))
})

test('a row that is locked FOR UPDATE and then updated is certified against the late position', () => {
  const step: Feed = both(
    (record) => record.lockRow(stream('account'), tuple(ann), LockMode.update),
    update('account', ann, richAnn),
  )
  assert.ok(conflict(step, step))
  assert.ok(!conflict(step, update('account', ann, richAnn), { seen: true }))
  assert.ok(
    !conflict(step, step, { seen: true }),
    'waiters on one node do not conflict, even with a secondary unique index',
  )
})

test('FOR UPDATE conflicts with a child that references another unique index, and weaker modes do not', () => {
  const lock =
    (mode: LockMode): Feed =>
    (record) =>
      record.lockRow(stream('member'), tuple(['1', 'ann']), mode)
  const child = insert('badge', 'ann')
  for (const [first, second] of [
    [lock(LockMode.update), child],
    [child, lock(LockMode.update)],
  ] as const)
    assert.ok(conflict(first, second, { seen: true }))
  assert.ok(!conflict(lock(LockMode.noKeyUpdate), child))
  assert.ok(!conflict(lock(LockMode.share), child))
  assert.ok(conflict(child, remove('member', '1', 'ann')))
})

test('a row that is only locked is certified against the early position', () => {
  const lock: Feed = (record) => record.lockRow(stream('account'), tuple(ann), LockMode.share)
  assert.ok(conflict(lock, update('account', ann, richAnn), { seen: true }))
  assert.ok(!conflict(lock, lock))
})

test('a row without a unique index is identified by all its values', () => {
  const changed = update('log', ['a', '1.00', '{}'], ['b', '1', '{}'])
  assert.ok(conflict(remove('log', 'a', '1.0', '{}'), changed))
  assert.ok(!conflict(changed, update('log', ['b', '1', '{}'], ['c', '1', '{}']), { seen: true }), 'it has waited')
  const lock: Feed = (record) => record.lockRow(stream('log'), tuple(['a', '1.0', '{}']), LockMode.update)
  assert.ok(conflict(lock, changed, { seen: true }), 'a transaction that only locks a row does not block other nodes')
  const share: Feed = (record) => record.lockRow(stream('log'), tuple(['a', '1.0', '{}']), LockMode.keyShare)
  assert.ok(!conflict(share, changed), 'no column of it is a key')
  assert.ok(conflict(share, remove('log', 'a', '1.0', '{}')))
  assert.ok(
    conflict(remove('log', 'a', '1.0', '{}'), remove('log', 'a', '1.0', '{ }')),
    'json has no equality: left out',
  )
  assert.ok(!conflict(remove('log', 'a', '1', '{}'), remove('log', 'b', '1', '{}')))
  assert.ok(!conflict(insert('log', 'a', '1', '{}'), insert('log', 'a', '1', '{}')))
})

test('a NULL gives a unique index no key, and the row is then identified by its values', () => {
  assert.ok(!conflict(insert('place', '1', null), insert('place', '2', null)))
  assert.ok(conflict(update('place', ['1', null], ['1', '5']), update('place', ['1', null], ['1', '6'])))
})

test('with NULLS NOT DISTINCT, NULL is an ordinary value that differs from the empty string', () => {
  assert.ok(conflict(insert('one', '1', null), insert('one', '2', null)))
  assert.ok(!conflict(insert('one', '1', null), insert('one', '2', '')))
})

test('an index on a type without exact equality is one coarse key', () => {
  assert.ok(conflict(insert('slug', '1', 'Hello'), insert('slug', '2', 'other')))
})

test('an exclusion constraint is one coarse key, which an update of other columns does not take', () => {
  assert.ok(conflict(insert('booking', '1', '10', '[1,2)'), insert('booking', '2', '11', '[5,6)')))
  const moved = update('booking', ['1', '10', '[1,2)'], ['3', '10', '[1,2)'])
  assert.ok(!conflict(moved, insert('booking', '2', '11', '[5,6)')))
})

test('a partial unique index adds a key for any change to the row, regardless of its predicate', () => {
  const activate = (id: string): Feed => update('job', [id, 'w', 't'], [id, 'w', 'f'])
  assert.ok(conflict(activate('1'), activate('2')))
  assert.ok(!conflict(activate('1'), update('job', ['2', 'v', 't'], ['2', 'v', 'f'])))
})

test('keys of a deferrable index have the early flag', () => {
  assert.ok(conflict(insert('place', '1', '5'), insert('place', '2', '5'), { seen: true }))
})

test('the boundaries between a key’s columns affect its hash', () => {
  assert.ok(!conflict(insert('pair', 'ab', 'c'), insert('pair', 'a', 'bc')))
  assert.ok(conflict(insert('pair', 'ab', 'c'), insert('pair', 'ab', 'c')))
})

/** Changes of a table whose replica identity is its column `id`. */
const updateById = (name: string, ...cells: Cell[]): Feed =>
  change(name, { kind: 'update', old: undefined, oldIsKey: false, new: tuple(cells) }, 'id')
const removeById = (name: string, ...cells: Cell[]): Feed =>
  change(name, { kind: 'delete', old: tuple(cells), oldIsKey: true, new: undefined }, 'id')

test('if the stream lacks the old values of a referenced index, the key covers the whole table', () => {
  for (const write of [updateById('member', '1', 'new'), removeById('member', '1', null)]) {
    assert.ok(conflict(write, insert('badge', 'old')))
    assert.ok(conflict(insert('badge', 'old'), write))
  }
})

test('without the old values of a unique index, an update conflicts only on its row and its new values', () => {
  const renamed = updateById('account', '1', 'new@example.org', '1')
  const removed = removeById('account', '1', null, null)
  for (const other of [
    insert('account', '9', 'new@example.org', '0'),
    updateById('account', '2', 'new@example.org', '0'),
    removed,
  ])
    assert.deepEqual([conflict(renamed, other), conflict(other, renamed)], [true, true])
  for (const other of [insert('account', ...bob), updateById('account', ...bob), insert('payment', '1', '1', '')])
    assert.deepEqual([conflict(renamed, other), conflict(other, renamed)], [false, false])
  assert.ok(!conflict(removed, insert('account', ...bob)))
  assert.ok(conflict(removed, insert('payment', '1', '1', '')))
  assert.ok(conflict(updateById('job', '1', 'w', 'f'), insert('job', '2', 'w', 'f')))
})

test('if the primary key is the only unique index, the default replica identity gives exact keys', () => {
  const touch = (id: string): Feed =>
    change('pair', { kind: 'update', old: undefined, oldIsKey: false, new: tuple([id, 'b']) }, 'a, b')
  assert.ok(conflict(touch('1'), touch('1')))
  assert.ok(!conflict(touch('1'), touch('2')))
  assert.deepEqual(modes(touch('1'), 'pair'), ['noKeyUpdate'])
})

test('an unchanged TOAST value does not count as a change', () => {
  assert.deepEqual(modes(update('account', ann, ['1', undefined, '11']), 'account'), ['noKeyUpdate'])
})

test('TRUNCATE and LOCK TABLE conflict with every writer of the table and its partitions, but not of other tables', () => {
  const truncate =
    (name: string): Feed =>
    (record) =>
      record.truncate({ schema: 'public', name })
  assert.ok(conflict(truncate('account'), insert('account', ...ann)))
  assert.ok(conflict(insert('account', ...ann), truncate('account')))
  assert.ok(conflict(insert('payment', '1', '1', ''), truncate('account')), 'a referenced table')
  assert.ok(conflict(truncate('part_1'), insert('part_2', '1')))
  assert.ok(!conflict(truncate('account'), insert('log', 'a', '1', '{}')))
  const lock: Feed = (record) => record.lockTable({ schema: 'public', name: 'log' })
  assert.ok(conflict(lock, insert('log', 'a', '1', '{}'), { seen: true }))
})

test('TRUNCATE conflicts only with writers that its lock did not order, on the origin node or during apply', () => {
  const truncate: Feed = (record) => {
    record.truncate({ schema: 'public', name: 'log' })
    record.lockTable({ schema: 'public', name: 'log' })
  }
  const write = insert('log', 'a', '1', '{}')
  for (const seen of [true, false]) {
    assert.equal(conflict(write, truncate, { seen }), !seen)
    assert.equal(conflict(truncate, write, { seen }), !seen)
  }
})

test('DDL aborts every concurrent later record, even if that record’s node applied the DDL in the meantime', () => {
  const ddl: Feed = () => undefined
  assert.ok(conflict(ddl, insert('log', 'a', '1', '{}'), { ddl: 'first', seen: true }))
  assert.ok(!conflict(insert('log', 'a', '1', '{}'), ddl, { ddl: 'second' }))
  const lock: Feed = (record) => record.lockTable({ schema: 'public', name: 'log' })
  assert.ok(conflict(insert('log', 'a', '1', '{}'), lock, { ddl: 'second' }), 'the tables that it locks are named')
})

test('the reach of DDL determines which writers it aborts', () => {
  const write = insert('log', 'a', '1', '{}')
  const loses = (reach: ConflictScope, isSchemaStable: boolean): boolean =>
    conflict((record) => record.setConflictScope(reach), write, { ddl: 'first', seen: true, isSchemaStable })
  assert.deepEqual(
    (['none', 'statements', 'all'] as const).map((reach) => [loses(reach, true), loses(reach, false)]),
    [
      [false, false],
      [false, true],
      [true, true],
    ],
  )
})

test('a transaction with session state aborts only on DDL that its node has not applied yet', () => {
  const write = insert('log', 'a', '1', '{}')
  const loses = (reach: ConflictScope, seen: boolean): boolean =>
    conflict((record) => record.setConflictScope(reach), write, {
      ddl: 'first',
      seen,
      isSchemaStable: true,
      keepsState: true,
    })
  assert.deepEqual([loses('statements', false), loses('statements', true), loses('none', false)], [true, false, false])
})

test('row keys beyond the limit become a table key, which still conflicts with each of those rows', () => {
  const many: Feed = (record) => {
    for (let id = 0; id < rowKeysMax; id++) insert('account', String(id), `${id}@example.org`, '0')(record)
  }
  assert.equal(pack(many).length / keyBytes, 3, 'the table, the tables, the schema')
  assert.ok(conflict(many, update('account', ['4000', 'a', '0'], ['4000', 'a', '1'])))
  assert.ok(conflict(update('account', ['1', 'a', '0'], ['1', 'a', '1']), many))
  assert.ok(conflict(many, insert('payment', '1', '3', '')), 'and with a child of any of them')
  assert.ok(!conflict(many, insert('log', 'a', '1', '{}')))
})

test('a bulk load whose rows are not read conflicts with every writer that one of them could conflict with', () => {
  const load =
    (name: string): Feed =>
    (record) =>
      assert.equal(record.load(stream(name), rowKeysMax + 1), false)
  assert.ok(conflict(load('account'), insert('account', '1', 'a', '0')))
  assert.ok(conflict(insert('account', '1', 'a', '0'), load('account')))
  assert.ok(conflict(load('part_1'), load('part_1')))
  assert.ok(conflict((record) => record.truncate(stream('log')), load('log')))
  assert.ok(!conflict(load('log'), load('log')), 'a table without a unique index')
  assert.ok(!conflict(load('account'), load('member')))
})

test('the rows of a bulk load are read if they are few or have a foreign key', () => {
  pack((record) => {
    assert.ok(record.load(stream('account'), rowKeysMax))
    assert.ok(record.load(stream('payment'), rowKeysMax + 1))
  })
})

test('a key is packed once, with its strongest mode', () => {
  const step = update('account', ann, richAnn)
  assert.equal(pack(both(step, step)).length, pack(step).length)
  assert.deepEqual(modes(both(step, remove('account', ...richAnn)), 'account').sort(), ['update', 'update'])
})

test('a conflict describes its table and key as PostgreSQL does', () => {
  const second = both(insert('log', 'a', '1', '{}'), insert('account', '9', 'ann@example.org', '0'))
  const verdict = judge(insert('account', ...ann), second)
  assert.ok(verdict.kind === 'abort' && verdict.conflict.keyIndex !== undefined)
  const key = keyAt(pack(second), verdict.conflict.keyIndex)
  assert.deepEqual(extractor.describe(key, second), { table: 'public.account', key: 'Key (email)=(ann@example.org)' })
  const child = insert('payment', '5', '1', 'rent')
  const described = keysOf(child).map((packed) => extractor.describe(packed, child))
  assert.deepEqual(described, [
    { table: 'public.payment', key: 'Key (id)=(5)' },
    { table: 'public.account', key: 'Key (id)=(1)' },
    { table: 'public.payment', key: undefined },
    { table: 'schema', key: undefined },
    { table: 'public.account', key: undefined },
    { table: 'schema', key: undefined },
  ])
})

test('a record that renames tables and writes rows conflicts with every writer of rows', () => {
  const renaming: Feed = (record) => record.everyTable()
  assert.ok(conflict(insert('log', 'a', '1', '{}'), renaming))
  assert.ok(conflict(renaming, update('account', ann, richAnn)))
})

test('a relation that is not in the catalog is rejected, except in DDL, which takes its table key', () => {
  const fresh: Feed = (record) =>
    record.row(stream('fresh'), { kind: 'insert', old: undefined, oldIsKey: false, new: tuple(['1']) })
  assert.throws(() => pack(fresh), { code: 'unavailable', sqlState: '40001' })
  const changing: Feed = (record) => record.truncate({ schema: 'public', name: 'fresh' })
  assert.ok(judge(changing, fresh, { ddl: 'both' }).kind === 'abort')
})

test('a foreign key from another type family makes the parent’s index one coarse key', () => {
  const mixed = catalogOf({
    parent: { columns: 'id float8', indexes: [{ name: 'parent_pkey', on: 'id', primary: true }] },
    child: { columns: 'id float4', references: [{ columns: 'id', table: 'parent', index: 'parent_pkey', to: 'id' }] },
  })
  assert.ok(mixed.find('public', 'parent')!.indexes[0]!.coarse)
  assert.ok(mixed.find('public', 'child')!.foreignKeys[0]!.index.coarse)
  assert.ok(!catalog.find('public', 'account')!.indexes[0]!.coarse, 'int4 and int8 are of one kind')
})

test('the columns of a foreign key follow the order of the index', () => {
  const crossed = catalogOf({
    parent: { columns: 'a int4, b int4', indexes: [{ name: 'parent_pkey', on: 'a, b', primary: true }] },
    child: {
      columns: 'y int4, x int4',
      references: [{ columns: 'y, x', table: 'parent', index: 'parent_pkey', to: 'b, a' }],
    },
  })
  assert.deepEqual(crossed.find('public', 'child')!.foreignKeys[0]!.columns, ['x', 'y'])
})

const keysOf = (feed: Feed): Uint8Array[] => {
  const packed = pack(feed)
  return Array.from({ length: packed.length / keyBytes }, (_, i) => keyAt(packed, i))
}

/** Returns the modes of a record's row keys for one table, in order. */
const modes = (feed: Feed, table: string): string[] => {
  const names = Object.keys(LockMode)
  return keysOf(feed).flatMap((key) => {
    const described = extractor.describe(key, feed)
    const exact = described.table === `public.${table}` && described.key !== undefined
    return exact && (key[8]! & KeyFlag.early) === 0 ? [names[key[8]! & 3]!] : []
  })
}

test('a record’s keys show that it moves a row between partitions', () => {
  const isMoved = createRootChangeDetector(catalog, firstDatabase)
  const changes = { kind: 'inline' as const, bytes: new Uint8Array(0) }
  const moves = (...feeds: Feed[]): boolean => isMoved({ keys: pack(both(...feeds)), changes })
  const [out, into] = [remove('part_1', '1'), insert('part_2', '1')]
  assert.ok(moves(out, into))
  assert.ok(moves(insert('part_1', '7'), out, into, remove('part_1', '2')))
  assert.ok(!moves(out, insert('part_1', '1')), 'inserted into the same partition')
  assert.ok(!moves(into, out), 'inserted first')
  assert.ok(!moves(remove('account', ...ann), insert('payment', '1', '1', null)), 'the rows belong to different tables')
  assert.ok(
    !conflict(both(out, into), both(remove('part_1', '2'), insert('part_2', '2'))),
    'moves of different rows do not conflict',
  )
})
