import { deepEqual, equal } from 'node:assert/strict'
import { test } from 'node:test'
import { freshState, updateSessionState, settingChanges, settingHints, splitIdentifiers, stateQuery } from './state.ts'

const context = { user: 'app', readOnly: undefined, filters: [] }
const role = (name: string, sessionUser = 'app'): string[] => ['role', name, sessionUser]

test('only the differing settings are applied to a connection, and the role is set last', () => {
  const has = new Map([
    ['work_mem', '4MB'],
    ['DateStyle', 'ISO, MDY'],
    ['role', 'r1'],
  ])
  const wants = new Map([
    ['role', 'r"2'],
    ['work_mem', '7MB'],
    ['search_path', '"$user", Public,"a,b"'],
    ['app.user', "o'brien"],
  ])
  deepEqual(settingChanges(has, wants), [
    'RESET ROLE',
    'RESET "DateStyle"',
    `SET "work_mem" TO '7MB'`,
    'SET "search_path" TO "$user", "public", "a,b"',
    `SET "app"."user" TO 'o''brien'`,
    'SET ROLE "r""2"',
  ])
  deepEqual(settingChanges(wants, wants), [])
})

test('identifier lists are parsed as PostgreSQL parses them', () => {
  deepEqual(splitIdentifiers('"$user", public'), ['$user', 'public'])
  deepEqual(splitIdentifiers('A ,"A""b" , c'), ['a', 'A"b', 'c'])
  deepEqual(splitIdentifiers('""'), [''])
  deepEqual(splitIdentifiers(''), [])
  deepEqual(splitIdentifiers('ÄB, a\u00A0b'), ['Äb', 'a\u00A0b'])
})

test('the state query’s result sets the settings, the role and the pin reasons', () => {
  const state = freshState()
  updateSessionState(state, [['s', 'work_mem', '7MB'], ['p', 'LISTEN', null], role('none')], context)
  deepEqual([...state.settings], [['work_mem', '7MB']])
  deepEqual([...state.pins], ['LISTEN'])
  updateSessionState(state, [role('none')], context)
  deepEqual([...state.settings, ...state.pins], [])
  updateSessionState(state, [role('other')], context)
  deepEqual([...state.settings], [['role', 'other']])
  deepEqual([...state.pins], [])
  // Restoring a setting that was made under another role might require that role.
  updateSessionState(state, [['s', 'work_mem', '7MB'], role('other')], context)
  deepEqual([...state.pins], ['a setting made under SET ROLE'])
  updateSessionState(state, [['s', 'work_mem', '7MB'], role('none')], context)
  deepEqual([...state.pins], ['a setting made under SET ROLE'], 'the setting may still belong to that role')
})

test('changing the session user pins the session', () => {
  const state = freshState()
  updateSessionState(state, [role('none', 'else')], context)
  deepEqual([...state.pins], ['SET SESSION AUTHORIZATION'])
})

test('every dotted name in a text is a hint', () => {
  const texts = ["select set_config('App.User', 'x', false), 1.5", 'DO $$ BEGIN SET "a"."b".c = 7; END $$']
  deepEqual([...settingHints(texts)], ['app.user', 'a.b.c'])
  equal(settingHints([Array.from({ length: 5_000 }, (_, i) => `a.b${i}`).join(' ')]).size, 1_000)
})

test('a setting whose name is not known pins the session for as long as it is set', () => {
  const state = freshState()
  const hidden = [['hidden', 'a setting', null], role('none')]
  updateSessionState(state, hidden, context)
  deepEqual([...state.pins], ['a setting whose name is not known'])
  updateSessionState(state, hidden, { ...context, filters: ['EXCLUDE_VARIABLE_SETS'] })
  deepEqual([[...state.pins], state.hasUnknownSettings], [[], true])
  updateSessionState(state, [role('none')], context)
  deepEqual([[...state.pins], state.hasUnknownSettings], [[], false])
})

test('a seed pins the session even after its marker is deallocated', () => {
  const state = freshState()
  updateSessionState(state, [['p', 'setseed()', null], role('none')], context)
  updateSessionState(state, [role('none')], context)
  deepEqual([...state.pins], ['setseed()'])
})

test('custom setting names are escaped in the state query', () => {
  equal(stateQuery(["a.b'c"]).includes("(ARRAY['a.b''c'])"), true)
})

test('settings are changed as the login role, even if both sessions have set the same role', () => {
  const wants = new Map([['role', 'r']])
  deepEqual(settingChanges(new Map(wants).set('log_statement', 'ddl'), wants), [
    'RESET ROLE',
    'RESET "log_statement"',
    'SET ROLE "r"',
  ])
})

test('the name of a role is sent before the encoding of its session is restored', () => {
  const wants = new Map(Object.entries({ role: 'café', client_encoding: 'LATIN1' }))
  deepEqual(settingChanges(new Map(), wants), [
    `SET "client_encoding" TO 'UTF8'`,
    'SET ROLE "café"',
    `SET "client_encoding" TO 'LATIN1'`,
  ])
})
