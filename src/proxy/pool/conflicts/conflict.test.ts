import { deepEqual, equal, rejects, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { Client } from 'pg'
import { errorResponse } from '../../../wire/pgwire/errors.ts'
import { reportMessage } from '../../../wire/pgwire/report.ts'
import { commandComplete } from '../../../wire/pgwire/messages.ts'
import { fakeCluster, fakePool, password, type Script } from '../testing/fake-node.ts'
import { openPool, type PoolOptions } from '../../testing/standalone.ts'
import { validatePoolSettings } from '../settings.ts'

/** Starts one scripted node, a pool in front of it, and a client. */
async function begin(script: Script, settings: PoolOptions['settings'] = { maskConflicts: ['app@postgres'] }) {
  const fakes = await fakeCluster(1)
  fakes.node(1).script = script
  const pool = await openPool({
    routes: fakes.routes,
    ...fakePool(),
    settings: { MaxIdleConnectionsPercent: 100, ...settings },
    log: {
      info: () => undefined,
      warn: (_fields, message) => {
        throw new Error(message)
      },
    },
  })
  const client = new Client({ host: '127.0.0.1', port: pool.port, user: 'app', password, database: 'postgres' })
  await client.connect()
  return {
    fakes,
    pool,
    client,
    [Symbol.asyncDispose]: async () => {
      await client.end()
      await pool.close()
      await fakes[Symbol.asyncDispose]()
    },
  }
}

/** Returns a script that fails each given statement with a conflict the given number of times. */
const conflictsAt = (times: Readonly<Record<string, number>>): Script => {
  const left = new Map(Object.entries(times))
  return (text) => {
    const count = left.get(text) ?? 0
    left.set(text, count - 1)
    return count > 0 ? 'conflict' : undefined
  }
}

test('a transaction is replayed transparently after a conflict in a statement, at COMMIT or during a replay', async () => {
  await using bench = await begin(conflictsAt({ 'INSERT b': 1, 'SELECT two': 2, COMMIT: 2 }))
  const { client, fakes, pool } = bench
  await client.query('BEGIN')
  deepEqual((await client.query('SELECT one')).rows, [{ v: 'one' }])
  await client.query('INSERT a')
  deepEqual((await client.query({ name: 'two', text: 'SELECT two' })).rows, [{ v: 'two' }])
  await client.query('INSERT b')
  equal((await client.query('COMMIT')).command, 'COMMIT')
  await client.query('INSERT c')
  deepEqual(fakes.cluster.ledger, ['a', 'b', 'c'])
  equal(pool.failovers.masked, 5)
  equal(pool.failovers.differed, 0)
})

test('a request is not replayed if one of its transactions has committed', async () => {
  const several = 'INSERT a; COMMIT; INSERT b'
  await using bench = await begin((text, session) => {
    if (text !== several) return undefined
    session.send(reportMessage({ commits: 1 }))
    return 'conflict'
  })
  await rejects(bench.client.query(several), { code: '40001' })
  equal(bench.pool.failovers.masked, 0)
})

test('an autocommit statement is replayed too', async () => {
  await using bench = await begin(conflictsAt({ 'INSERT a': 3 }))
  await bench.client.query('INSERT a')
  deepEqual(bench.fakes.cluster.ledger, ['a'])
})

test('a conflict is reported after too many replays, or immediately if maskConflicts does not match the client', async () => {
  await using bench = await begin(conflictsAt({ COMMIT: 100 }))
  await bench.client.query('BEGIN')
  await bench.client.query('INSERT a')
  await rejects(bench.client.query('COMMIT'), { code: '40001', message: /on another node/ })
  equal(bench.pool.failovers.masked, 5)
  equal((await bench.client.query('SELECT next')).rowCount, 1)
  deepEqual(bench.fakes.cluster.ledger, [])
  for (const maskConflicts of [[], ['app@other'], ['other@*']]) {
    await using plain = await begin(conflictsAt({ 'INSERT a': 1 }), { maskConflicts })
    await rejects(plain.client.query('INSERT a'), { code: '40001' })
    equal(plain.pool.failovers.masked, 0)
  }
})

test('a replay with different results gives 40001 and leaves a failed transaction', async () => {
  let count = 0
  const conflicts = conflictsAt({ 'INSERT b': 1 })
  await using bench = await begin((text, session) =>
    text === 'UPDATE n' ? commandComplete(`UPDATE ${++count}`) : conflicts(text, session),
  )
  const { client } = bench
  await client.query('BEGIN')
  equal((await client.query('UPDATE n')).rowCount, 1)
  await rejects(client.query('INSERT b'), { code: '40001', detail: /returned different results/ })
  await rejects(client.query('SELECT x'), { code: '25P02' })
  await client.query('ROLLBACK')
  equal((await client.query('SELECT next')).rowCount, 1)
  deepEqual(bench.fakes.cluster.ledger, [])
})

test('if a replay has different results, the error still names the conflict that caused it', async () => {
  const cause = { message: 'could not serialize', detail: 'The schema was changed.', schema: 'public', table: 't' }
  let count = 0
  await using bench = await begin((text) => {
    if (text === 'UPDATE n') return commandComplete(`UPDATE ${++count}`)
    return text === 'INSERT b' ? errorResponse({ severity: 'ERROR', sqlState: '40001', ...cause }) : undefined
  })
  await bench.client.query('BEGIN')
  await bench.client.query('UPDATE n')
  await rejects(bench.client.query('INSERT b'), {
    ...cause,
    code: '40001',
    detail: 'The schema was changed. The transaction was replayed, and its statements returned different results.',
  })
})

test('a prepared statement survives the failure of the transaction that prepared it', async () => {
  let count = 0
  const conflicts = conflictsAt({ 'INSERT b': 1 })
  await using bench = await begin((text, session) =>
    text === 'UPDATE n' ? commandComplete(`UPDATE ${++count}`) : conflicts(text, session),
  )
  const { client, fakes } = bench
  const named = (text: string): Promise<unknown> => client.query({ name: text, text })
  await named('BEGIN')
  await named('UPDATE n')
  await rejects(named('INSERT b'), { code: '40001' })
  await named('ROLLBACK')
  // A client that has received ParseComplete sends only Bind from now on.
  for (const text of ['BEGIN', 'INSERT b', 'COMMIT']) await named(text)
  deepEqual(fakes.cluster.ledger, ['b'])
})

test('a statement prepared after a replay survives the failure of its transaction', async () => {
  let count = 0
  const conflicts = conflictsAt({ 'INSERT a': 1, 'INSERT b': 1 })
  // The first replay returns the same result, and the second a different one.
  await using bench = await begin((text, session) =>
    text === 'UPDATE n' ? commandComplete(`UPDATE ${++count < 3 ? 1 : 2}`) : conflicts(text, session),
  )
  const { client, fakes, pool } = bench
  await client.query('BEGIN')
  await client.query('UPDATE n')
  await client.query('INSERT a')
  const late = (): Promise<unknown> => client.query({ name: 'late', text: 'INSERT c' })
  await late()
  await rejects(client.query('INSERT b'), { code: '40001' })
  await client.query('ROLLBACK')
  equal(pool.failovers.masked, 2)
  await late()
  deepEqual(fakes.cluster.ledger, ['c'])
})

test('if a replay commits with other results than the client has received, the client learns that', async () => {
  let attempts = 0
  const request = 'UPDATE a; COMMIT'
  await using bench = await begin((text, session) => {
    if (text !== request) return undefined
    session.send(commandComplete(`UPDATE ${++attempts}`))
    if (attempts === 1) return 'conflict'
    bench.fakes.cluster.connections.set(session.parameters.get('allwrite.connection') ?? '', 1)
    return Buffer.concat([reportMessage({ commits: 1 }), commandComplete('COMMIT')])
  })
  bench.client.on('error', () => undefined)
  await rejects(bench.client.query(request), { code: '08007', detail: 'The transaction is committed.' })
})

test('entries of maskConflicts are validated', () => {
  deepEqual(validatePoolSettings({ maskConflicts: ['*@*', 'a b@c'] }).maskConflicts, ['*@*', 'a b@c'])
  for (const entry of ['app', '@', 'app@', '@shop'])
    throws(() => validatePoolSettings({ maskConflicts: [entry] }), { code: 'configuration' }, entry)
})
