import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { test } from 'node:test'
import { acceptedAs, acceptedDifferences, type Circumstances } from './accepted.ts'
import { disconnected, hang } from './codec.ts'
import { profileNamed } from './profiles.ts'

const isAccepted = (event: string, circumstances: Partial<Circumstances>): boolean =>
  acceptedAs(event, { profile: profileNamed('endpoint'), fault: undefined, sql: '', history: '', ...circumstances }) !==
  undefined

test('the manual states every accepted difference in the section that it names', () => {
  const undocumented = acceptedDifferences.filter(({ manual: [page, heading, text] }) => {
    const sections = readFileSync(new URL(`../../../docs/${page}`, import.meta.url), 'utf8').split(/^#+ /m)
    return !sections.some((one) => one.startsWith(`${heading}\n`) && one.replaceAll(/\s+/g, ' ').includes(text))
  })
  assert.deepEqual(undocumented, [])
})

test('only errors with one SQLSTATE are accepted, and never a hang or a silent disconnection', () => {
  for (const { error } of acceptedDifferences) assert.match(error.source, /^\^E \w{5}\b/)
  for (const event of [hang, disconnected]) assert(!isAccepted(event, { fault: 'kill', history: 'create temp table' }))
})

test('the errors of a failover are accepted only after a kill', () => {
  for (const event of ['E 40001 # lost', 'E 08007 # unknown', 'E 57P01 FATAL # pinned']) {
    const accepting = ([undefined, 'move', 'drain', 'kill'] as const).filter((fault) =>
      isAccepted(event, { fault, history: 'do $$' }),
    )
    assert.deepEqual(accepting, ['kill'], event)
  }
})

test('a session must survive a kill with its locks, LISTEN, PREPARE and PID', () => {
  const history =
    'begin\ndelete from @.t\nlisten a\nprepare p as select\nselect pg_advisory_lock(1), pg_backend_pid()\n'
  assert(!isAccepted('E 57P01 FATAL # pinned', { fault: 'kill', history }))
  assert(!isAccepted('E 57P01 FATAL # It was pinned by: pg_backend_pid().', { fault: 'kill', history: 'do $$' }))
})

test('with spread reads, only a READ ONLY transaction that cannot move may fail', () => {
  const event = 'E 40001 # DETAIL: The transaction began on another node, and the pool cannot replay it.'
  const [profile, history] = [profileNamed('spread-reads'), 'begin read only\ncommit and chain\n']
  assert(isAccepted(event, { profile, history }))
  assert(!isAccepted(event, { history }))
  assert(!isAccepted(event, { profile, history: 'begin read only\n' }))
  assert(!isAccepted('E 40001 # could not serialize access', { profile, history }))
})

test('without a fault, only DDL above READ COMMITTED may conflict with a schema change', () => {
  const event = 'E 40001 # could not serialize access DETAIL: The schema was changed by node n1'
  const [begin, ddl] = ['begin isolation level repeatable read\n', 'create index on @.t (v)\n']
  assert(isAccepted(event, { history: begin + ddl }))
  for (const history of [begin, ddl, ddl + begin]) assert(!isAccepted(event, { history }))
})
