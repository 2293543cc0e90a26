// test:full only: it starts a server.
import assert from 'node:assert/strict'
import { chmodSync, mkdtempDisposableSync, readFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import pg from 'pg'
import { initDatabase, locateBinaries, probe, serverSocketIn, startPostgres, superuser } from '../../postgres/index.ts'
import { DelegatedLogins } from './delegated-logins.ts'

test('the agent’s password opens exactly the delegated roles, and no other password does', async () => {
  using folder = mkdtempDisposableSync(join(tmpdir(), 'delegated-'))
  chmodSync(folder.path, 0o755)
  const [dataDir, socketDir, logFile] = [join(folder.path, 'data'), join(folder.path, 's'), join(folder.path, 'log')]
  const binaries = await locateBinaries()
  await initDatabase({ binaries, dataDir, password: 'own', fsync: false })
  await using server = await startPostgres({ binaries, dataDir, socketDir, port: 5432, logFile })
  using logins = new DelegatedLogins(dataDir, async () => {
    process.kill(server.pid, 'SIGHUP')
    await probe(serverSocketIn(socketDir), 60_000)
  })
  const run = async (user: string, password: string, sql = 'select session_user'): Promise<unknown> => {
    const client = new pg.Client({ host: socketDir, port: 5432, database: 'postgres', user, password })
    await client.connect()
    return (await client.query(sql).finally(() => client.end())).rows?.[0]?.session_user
  }
  const roles = ['all', '/.', '+a, "b" #c\\\nRôle']
  const creations = [...roles, 'ally'].map((role) => `create role ${pg.escapeIdentifier(role)} login password 'own'`)
  await run(superuser, 'own', creations.join(';'))

  const [password = ''] = await Promise.all(roles.map((role) => logins.delegate(role)))
  for (const role of roles) assert.equal(await run(role, password), role)
  for (const wrong of ['own', password.slice(0, 16), '0'.repeat(password.length)])
    await assert.rejects(run('all', wrong), { code: '28000' })
  await logins.delegate(superuser)
  for (const role of ['ally', superuser]) await assert.rejects(run(role, password), { code: '28P01' })
  assert.equal(await run('ally', 'own'), 'ally')
  assert.doesNotMatch(readFileSync(logFile, 'utf8'), new RegExp(`radiussecrets|${password}`))
})
