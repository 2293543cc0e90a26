import assert from 'node:assert/strict'
import { test } from 'node:test'
import { parseConninfo } from './conninfo.ts'

test('a connection string is parsed as libpq parses it', () => {
  const one = parseConninfo(String.raw`host=h port = 5433 user='it''s'`.replace("''", String.raw`\'`))
  assert.deepEqual(one.servers, [{ host: 'h', port: 5433, name: 'h' }])
  assert.equal(one.user, "it's")
  assert.equal(one.database, "it's")
  assert.equal(one.sslMode, 'prefer')
  const quoted = parseConninfo(String.raw`user=u password='a \'b\\ c' dbname=d host=a,b port=1,2 sslmode=require`)
  assert.equal(quoted.password, String.raw`a 'b\ c`)
  assert.deepEqual(
    quoted.servers.map(({ host, port }) => `${host}:${port}`),
    ['a:1', 'b:2'],
  )
  const uri = parseConninfo('postgresql://us%40er:p%3Aw@[::1]:5440,other/data?application_name=x&connect_timeout=1')
  assert.deepEqual(
    [uri.user, uri.password, uri.database, uri.applicationName, uri.connectMsMax],
    ['us@er', 'p:w', 'data', 'x', 2000],
  )
  assert.deepEqual(
    uri.servers.map(({ host, port }) => `${host} ${port}`),
    ['::1 5440', 'other 5432'],
  )
  assert.deepEqual(parseConninfo('host=name hostaddr=10.0.0.1 user=u').servers, [
    { host: '10.0.0.1', port: 5432, name: 'name' },
  ])
})

test('unsupported or invalid connection strings are rejected without revealing the password', () => {
  for (const text of [
    'user=u',
    'host=/tmp user=u',
    'host=h',
    'host=h user=u service=x',
    'host=h user=u passfile=x',
    'host=h user=u target_session_attrs=read-write',
    'host=h user=u sslcert=x',
  ])
    assert.throws(() => parseConninfo(text), { sqlState: '0A000' }, text)
  for (const text of [
    'host',
    'host=h user=u password=secret secret',
    "host='h user=u password=secret",
    'host=h user=u port=x',
    'host=h user=u sslmode=require sslrootcert=system',
  ])
    assert.throws(
      () => parseConninfo(text),
      (error: Error & { sqlState?: string }) => error.sqlState === '42601' && !error.message.includes('secret'),
      text,
    )
})
