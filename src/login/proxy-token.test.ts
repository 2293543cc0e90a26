import { equal, notDeepEqual, notEqual } from 'node:assert/strict'
import { test } from 'node:test'
import { deriveVouchKey, verifyProxyToken, proxyKeys, signProxyToken, type ProxyTokenSubject } from './proxy-token.ts'

const vouchKey = deriveVouchKey('secret')
const what: ProxyTokenSubject = { user: 'ann', database: 'shop', connection: '00ff' }
const nowMs = 1_800_000_000_000

test('a proxy token is valid for one minute and only for its own user, database and connection', () => {
  const word = signProxyToken(vouchKey, what, nowMs)
  equal(verifyProxyToken(vouchKey, what, word, nowMs), true)
  equal(verifyProxyToken(vouchKey, what, word, nowMs + 59_000), true)
  equal(verifyProxyToken(vouchKey, what, word, nowMs - 59_000), true)
  equal(verifyProxyToken(vouchKey, what, word, nowMs + 61_000), false)
  for (const other of [{ user: 'bob' }, { database: 'bank' }, { connection: '00fe' }])
    equal(verifyProxyToken(vouchKey, { ...what, ...other }, word, nowMs), false)
})

test('a token that is malformed, tampered with or from another cluster is rejected', () => {
  const word = signProxyToken(vouchKey, what, nowMs)
  const [time = '', hex = ''] = word.split('.')
  const later = `${Number(time) + 1}.${hex}`
  for (const text of ['', '.', time, `${time}.`, `${time}.${'0'.repeat(64)}`, later, `${word}0`, `1e3.${hex}`])
    equal(verifyProxyToken(vouchKey, what, text, nowMs), false, text)
  equal(verifyProxyToken(deriveVouchKey('another'), what, word, nowMs), false)
})

test('the derived proxy keys differ from the agent secret and from each other', () => {
  const keys = proxyKeys(() => ({ agentSecret: 'secret' }))
  notEqual(keys.password, 'secret')
  notDeepEqual(keys.vouchKey(), keys.mockSecret)
  notEqual(keys.password, keys.vouchKey().toString('hex'))
})
