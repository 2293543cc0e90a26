import { deepEqual, equal } from 'node:assert/strict'
import { test } from 'node:test'
import { commandsOf, loadParser, referencesOf, valueSetBy } from './parse-tree.ts'
import { BackendStatements, bodyOfCopy, SessionStatements, sqlOf, type Statement } from './statements.ts'

await loadParser()

function typesOf(...oids: number[]): Buffer {
  const types = Buffer.alloc(2 + 4 * oids.length)
  types.writeUInt16BE(oids.length)
  for (const [at, oid] of oids.entries()) types.writeUInt32BE(oid, 2 + 4 * at)
  return types
}

const bodyOf = (sql: string, ...oids: number[]): Buffer => Buffer.concat([Buffer.from(`${sql}\0`), typesOf(...oids)])

const statementOf = (sql: string, { tenure } = new BackendStatements()): Statement => ({
  body: bodyOf(sql),
  encoding: 'UTF8',
  tenure,
  description: { digest: '', parameters: typesOf(), hasRows: true },
})

function sessionOn(backend: BackendStatements, statements: Record<string, string>): SessionStatements {
  const session = new SessionStatements()
  backend.assignTo(session, true)
  for (const [name, sql] of Object.entries(statements)) session.set(name, statementOf(sql, backend))
  session.endTransaction()
  return session
}

const listOf = ({ all }: SessionStatements) => Object.fromEntries([...all].map(([name, one]) => [name, sqlOf(one)]))

test('a copy declares the inferred built-in types, and keeps the types that the client declared', () => {
  const sql = 'select $1, $2, $3, $4'
  const description = { digest: '', parameters: typesOf(23, 0, 25, 0), hasRows: true }
  deepEqual(
    bodyOfCopy({ ...statementOf(sql), body: bodyOf(sql, 0, 20_000), description }),
    bodyOf(sql, 23, 20_000, 25, 0),
  )
})

test('the next session of a backend keeps only the copies that equal its own statements', () => {
  const backend = new BackendStatements()
  sessionOn(backend, { same: 'select 1', differs: 'select 2', foreign: 'select 3' })
  const next = sessionOn(new BackendStatements(), { same: 'select 1', differs: 'select 4' })
  deepEqual(backend.assignTo(next, true), ['differs', 'foreign'])
  equal(backend.copies.get('same'), next.get('same'))
  equal(backend.mayLackSome, true)
})

test('a copy is not kept if either session may have changed a setting', () => {
  for (const changed of [0, 1]) {
    const backends = [new BackendStatements(), new BackendStatements()]
    const [, next] = backends.map((backend) => sessionOn(backend, { s: "select date '1/2/3'" }))
    backends[changed]!.settingsMayChange()
    deepEqual(backends[0]!.assignTo(next!, true), ['s'])
  }
})

test('a replay starts with the statements of its transaction, and a failed one leaves those that the client knows', () => {
  const backend = new BackendStatements()
  const session = sessionOn(backend, { old: 'select 1' })
  session.set('old', undefined)
  session.set('new', statementOf('select 2'))
  session.rewind()
  deepEqual([listOf(session), backend.assignTo(session, true)], [{ old: 'select 1' }, ['new']])
  session.set('unseen', statementOf('select 3'))
  session.endTransaction()
  deepEqual(listOf(session), { new: 'select 2' })
})

test('the end of a transaction is recognized in any spelling, and never in a literal', () => {
  for (const [sql, commands] of [
    ['/* a /* b */ */ END /**/ work;;', ['commit']],
    ['abort and -- c\n chain', ['rollback and chain']],
    ['commit and no chain', ['commit']],
    ['rollback to s', ['other']],
    ["select '; commit'", ['other']],
    ['do $$ begin null; end $$; commit', ['other', 'commit']],
    [String.raw`select '\' '; commit --'`, ['unknown', 'unknown']],
  ] as const)
    deepEqual(commandsOf(sql), commands, sql)
})

test('the prepared statements that SQL names are found', () => {
  deepEqual(referencesOf(`select 'execute c'; explain execute /**/ "A"; deallocate "A"; DEALLOCATE PREPARE B`), [
    { name: 'b', isExecuted: false },
    { name: 'A', isExecuted: true },
  ])
})

test('a SET is found in any spelling, and never in a literal or a comment', () => {
  equal(valueSetBy("/* job */ begin; SET LOCAL a.b TO E'key:\\x41'", 'a.b'), 'key:A')
  equal(valueSetBy("begin; /* set a.b = c */ set d = 'set a.b = c'; select 'set a.b = c'", 'a.b'), undefined)
})
