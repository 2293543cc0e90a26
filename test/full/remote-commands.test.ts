/** A command on roles or databases from another node and database fails only the transactions that depend on it (ADR 89). */
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import type pg from 'pg'
import { startCluster, type Cluster } from '#testing/cluster.ts'
import { assertAllEqual, assertSameCatalogs } from '#testing/equality.ts'
import { untilSucceeds } from '#testing/wait.ts'

let cluster: Cluster
let admin: pg.Client
let app: pg.Client
const open = async (database: string): Promise<pg.Client> => {
  const client = await untilSucceeds(`node 2 serves ${database}`, () => cluster.connect(2, database))
  return client.on('error', () => undefined)
}
const onFirstNode = async (text: string): Promise<unknown> => {
  const client = await cluster.connect(1, 'shop')
  try {
    return (await client.query({ text, rowMode: 'array' })).rows[0]?.[0]
  } finally {
    await client.end()
  }
}

before(async () => {
  cluster = await startCluster({ nodes: 2 })
  admin = await cluster.connect(1)
  await admin.query(`create role top; create role migrator; create role mid in role top role migrator;
    create role direct in role top; create role reader; create role keeper; create role x; create role y;
    create role stored`)
  await admin.query('create database shop')
  app = await open('shop')
  await app.query(
    'create schema guarded; grant all on schema guarded to top; create table plain (id int primary key, who regrole)',
  )
})
after(async () => {
  await Promise.all([admin?.end(), app?.end()])
  await cluster?.[Symbol.asyncDispose]()
})

test('a migration commits directly after each unrelated command', async () => {
  const commands = [
    'create role tenant in role pg_monitor',
    `alter role tenant password 'secret'`,
    'grant pg_read_all_data to tenant',
    'create database tenant owner tenant',
    'drop database tenant',
    'drop role tenant',
  ]
  for (const [i, command] of commands.entries()) {
    // The client has seen a random value, so the node cannot hide a conflict by repeating the transaction.
    await app.query(`begin; create table migrated${i} (); select random()`)
    await admin.query(command)
    await assert.doesNotReject(app.query('commit'), command)
  }
  assert.equal(await onFirstNode(`select count(*)::int from pg_class where relname like 'migrated_'`), commands.length)
})

test('row changes, SERIALIZABLE transactions and commands on other roles commit too', async () => {
  for (const work of [
    'begin; insert into plain values (1)',
    'begin isolation level serializable; insert into plain select max(id) + 1 from plain',
    'begin isolation level serializable; insert into plain select max(id) + 1 from plain; create table strict ()',
    `begin; alter role x password 'secret'`,
  ]) {
    await app.query(`${work}; select random()`)
    await admin.query('create role passing')
    await admin.query('drop role passing')
    await assert.doesNotReject(app.query('commit'), work)
  }
  assert.equal(await onFirstNode('select max(id) from plain'), 3)
})

const dependent: Readonly<Record<string, readonly [work: string, command: string]>> = {
  'its grantee is dropped': ['grant select on plain to reader', 'drop role reader'],
  'the owner of its object is dropped': ['create schema kept authorization keeper', 'drop role keeper'],
  'a role in one of its rows is dropped': [`insert into plain values (9, 'stored')`, 'drop role stored'],
  'its membership is revoked': ['set local role direct; create table guarded.t ()', 'revoke top from direct'],
  'an intermediate role is dropped': ['set local role migrator; create table guarded.t ()', 'drop role mid'],
  'the memberships would form a cycle': ['grant x to y', 'grant y to x'],
}
for (const [name, [work, command]] of Object.entries(dependent))
  test(`a migration fails if ${name}`, async () => {
    await app.query(`begin; ${work}; select random()`)
    await admin.query(command)
    await assert.rejects(app.query('commit'), { code: '40001' })
  })

test('a migration fails if its database is copied, renamed or dropped', async () => {
  for (const [database, command] of [
    ['shop', 'create database copied template shop'],
    ['copied', 'alter database copied rename to renamed'],
    ['renamed', 'drop database renamed with (force)'],
  ] as const) {
    const client = await open(database)
    await client.query('begin; create table lost (); select random()')
    await admin.query(command)
    await assert.rejects(client.query('commit'), /serialize|terminat|not queryable/, command)
    await client.end()
  }
  assert.equal(await onFirstNode(`select to_regclass('lost')`), null)
  await assertAllEqual(cluster)
  await assertSameCatalogs(cluster)
})
