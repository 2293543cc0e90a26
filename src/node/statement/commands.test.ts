/** Checks that docs/commands.md describes how the code actually handles each command. */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { before, test } from 'node:test'
import { createStatementClassifier } from './classifier.ts'
import type { StatementClassifier } from './classifier.ts'
import type { ClassifiedStatement } from './contract.ts'
import { ddlSql } from '../catalog/sql/ddl/ddl.ts'
import { fixtureContext } from './testing/fixtures.ts'
import { loadParser } from '../parser/parser.ts'
import { statementRules } from '../features.ts'

const read = (path: string): string => readFileSync(new URL(`../../../${path}`, import.meta.url), 'utf8')

/** Maps each class to its commands, and each command to an example. */
const classes = JSON.parse(read('src/node/statement/commands.json')) as Record<string, Record<string, string>>
const rows = Object.entries(classes).flatMap(([kind, commands]) =>
  Object.entries(commands).map(([command, example]) => ({ kind, command, example })),
)

/** Expands a list of commands. For example, `ALTER and DROP of A, B` gives four. */
const expanded = (names: string): string[] => {
  const [, verbs, objects] = /^([A-Z, ]+ and [A-Z]+) of (.*)$/.exec(names) ?? []
  if (verbs === undefined || objects === undefined) return names.split(', ')
  return verbs.split(/, | and /).flatMap((verb) => objects.split(', ').map((object) => `${verb} ${object}`))
}

/** The commands that the page lists, taken from the paragraphs of each section that contain only command names. */
const listed = [...read('docs/commands.md').matchAll(/^## (.*)$([^]*?)(?=^## |(?![^]))/gm)].flatMap(
  ([, title = '', section = '']) =>
    section
      .split('\n\n')
      .map((paragraph) => paragraph.trim().replaceAll('\n', ' '))
      .filter((paragraph) => /^[A-Z](?:[A-Z(), ]| and | of )+$/.test(paragraph))
      .flatMap(expanded)
      .map((command) => `${title.toLowerCase()}: ${command}`),
)

/** Session-local commands that the code classifies as "write" because their query may write. */
const cursors = new Set(['CLOSE', 'DEALLOCATE', 'DECLARE', 'FETCH', 'MOVE', 'PREPARE'])
const perNode = new Set([
  'ALTER SYSTEM',
  'ANALYZE',
  'CHECKPOINT',
  'CLUSTER',
  'LISTEN',
  'LOAD',
  'REINDEX',
  'UNLISTEN',
  'VACUUM',
])

const classOf = (command: string, statement: ClassifiedStatement): string => {
  switch (statement.kind) {
    case 'refused':
      return 'refused'
    case 'journaled':
      return 'statement'
    case 'copy_in':
      return 'rows'
    case 'local':
      return perNode.has(command) ? 'per node' : 'local'
    case 'write':
      if (statement.ddl) return 'statement'
      return cursors.has(command) ? 'local' : 'rows'
    case 'concurrently':
      return 'barrier'
    case 'empty':
    case 'invalid':
      return statement.kind
    default:
      return 'local'
  }
}

let classifier: StatementClassifier
before(async () => {
  await loadParser()
  classifier = createStatementClassifier({
    rules: statementRules,
    catalogFacts: fixtureContext,
    cacheBytesMax: 1 << 20,
  })
})

test('docs/commands.md lists every PostgreSQL 18 command once, under its class', () => {
  assert.deepEqual(listed.toSorted(), rows.map(({ kind, command }) => `${kind}: ${command}`).toSorted())
  assert.equal(new Set(rows.map(({ command }) => command)).size, rows.length)
  // PostgreSQL's command reference has 183 pages (TABLE and WITH are on the SELECT page). Three commands are listed
  // again in a second form.
  assert.equal(rows.filter(({ command }) => !command.includes('(')).length, 183)
})

test('each command is classified as documented', () => {
  for (const { command, kind, example } of rows) {
    const [statement, ...more] = classifier.classify(example).statements
    assert(statement !== undefined && more.length === 0, example)
    assert.equal(classOf(command, statement), kind, `${command}: ${example}: ${JSON.stringify(statement)}`)
  }
})

test('every command that replicates as a statement is captured by event triggers or journaled by the session', () => {
  for (const { command, example } of rows.filter((row) => row.kind === 'statement')) {
    const [statement] = classifier.classify(example).statements
    if (statement?.kind === 'journaled' || command.includes('(')) continue
    assert(ddlSql.includes(`'${command}'`), command)
  }
})
