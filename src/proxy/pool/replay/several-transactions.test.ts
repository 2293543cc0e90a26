/** Failover of a session whose request has ended one transaction and begun another. */
import { deepEqual, equal, rejects } from 'node:assert/strict'
import { test } from 'node:test'
import { Client } from 'pg'
import { errorResponse } from '../../../wire/pgwire/errors.ts'
import { reportMessage, type Report } from '../../../wire/pgwire/report.ts'
import { commandComplete } from '../../../wire/pgwire/messages.ts'
import { fakeCluster, fakePool, password } from '../testing/fake-node.ts'
import { openPool } from '../../testing/standalone.ts'

const locked: Report[] = [{ effect: 'locksChanged' }, { lockChange: { lock: '1:7:f', by: 1 } }]
const lockReports: Record<string, Report[]> = {
  'CALL lock()': locked,
  'CALL lock_and_unlock()': [...locked, { effect: 'locksRestored' }, { lockChange: { lock: '1:7:f', by: -1 } }],
}

/** Starts two nodes, a pool and a client. The client's node dies at the statement `fatal`, once. */
async function begin(fatal: string, when: 'before it' | 'after its commit' = 'before it') {
  const fakes = await fakeCluster(2)
  let hasDied = false
  for (const number of [1, 2]) {
    fakes.node(number).script = (text, session) => {
      if (text === 'ROLLBACK TO s')
        return errorResponse({ severity: 'ERROR', sqlState: '3B001', message: 'no savepoint' })
      const reports = lockReports[text]?.map(reportMessage)
      if (reports) return Buffer.concat([...reports, commandComplete('CALL')])
      if (text === 'SELECT lock()') {
        const answer = [{ change: 'locks' } as const, ...locked].map(reportMessage)
        session.socket.end(Buffer.concat([...answer, commandComplete('SELECT 1')]))
        return 'hang'
      }
      if (text === 'CALL code()') return Buffer.concat([reportMessage({ change: 'code' }), commandComplete('CALL')])
      if (text === 'CALL confined()')
        return Buffer.concat([reportMessage({ change: 'confined' }), commandComplete('CALL')])
      if (text === 'SLOW') return errorResponse({ severity: 'ERROR', sqlState: '57014', message: 'cancelled' })
      const dies = text === fatal && !hasDied
      hasDied ||= dies
      if (dies && when === 'before it') return 'die'
      if (!dies && text !== 'COMMIT AND CHAIN') return undefined
      const { connections, ledger } = fakes.cluster
      const id = session.parameters.get('allwrite.connection') ?? ''
      connections.set(id, (connections.get(id) ?? 0) + 1)
      ledger.push('first')
      if (dies) return 'die'
      return Buffer.concat([reportMessage({ commits: connections.get(id) }), commandComplete('COMMIT')])
    }
  }
  const log = { info: () => undefined, warn: () => undefined }
  const pool = await openPool({ routes: fakes.routes, ...fakePool(), settings: {}, log })
  const client = new Client({ host: '127.0.0.1', port: pool.port, user: 'app', password, database: 'postgres' })
  client.on('error', () => undefined)
  await client.connect()
  return {
    fakes,
    ledger: fakes.cluster.ledger,
    client,
    [Symbol.asyncDispose]: async () => {
      await client.end()
      await pool.close()
      await fakes[Symbol.asyncDispose]()
    },
  }
}

for (const fatal of ['INSERT second', 'COMMIT']) {
  test(`if a node dies at ${fatal} of a chained transaction, that one fails and the earlier one is not repeated`, async () => {
    await using bench = await begin(fatal)
    const { client, ledger } = bench
    await client.query('BEGIN')
    await client.query('COMMIT AND CHAIN')
    await rejects(client.query(fatal), { code: '40001' })
    if (fatal !== 'COMMIT') await rejects(client.query('INSERT third'), { code: '25P02' })
    await client.query('ROLLBACK')
    await client.query('INSERT fourth')
    deepEqual(ledger, ['first', 'fourth'])
  })
}

for (const [earlier, code] of [
  [['CALL code()', 'COMMIT AND CHAIN'], '57P01'],
  [['COMMIT AND CHAIN', 'CALL code()'], '40001'],
  [['CALL confined()', 'COMMIT AND CHAIN'], '40001'],
] as const) {
  test(`a failover ends a chain's session only if code that may change it has committed: ${earlier.join('; ')}`, async () => {
    for (const fatal of ['INSERT second', 'COMMIT']) {
      await using bench = await begin(fatal)
      for (const sql of ['BEGIN', ...earlier]) await bench.client.query(sql)
      await rejects(bench.client.query(fatal), { code })
    }
  })
}

for (const request of ['COMMIT AND CHAIN', 'DELETE FROM a; COMMIT; BEGIN; DELETE FROM b; COMMIT']) {
  test(`if a node dies after a commit within ${request}, the client is not told that all of it has committed`, async () => {
    await using bench = await begin(request, 'after its commit')
    await bench.client.query('BEGIN')
    await rejects(bench.client.query(request), { code: '08007', severity: 'FATAL', detail: /At least one/ })
    deepEqual(bench.ledger, ['first'])
  })
}

test('if a node dies after the only commit of a request, the client is told so and continues', async () => {
  await using bench = await begin('DELETE FROM a; COMMIT;', 'after its commit')
  await bench.client.query('BEGIN')
  await rejects(bench.client.query('DELETE FROM a; COMMIT;'), {
    code: '08007',
    detail: 'The transaction is committed.',
  })
  equal((await bench.client.query('INSERT b')).rowCount, 1)
})

test('a transaction with a cancelled statement is not replayed, and its lost savepoint repeats the error', async () => {
  await using bench = await begin('INSERT a')
  const { client } = bench
  await client.query('BEGIN')
  await client.query('SAVEPOINT s')
  await rejects(client.query('SLOW'), { code: '57014' })
  for (const sql of ['INSERT a', 'ROLLBACK TO s', 'ROLLBACK AND CHAIN'])
    await rejects(client.query(sql), { code: '40001', detail: /cancelled statement/ })
  await client.query('ROLLBACK')
})

test('a transaction that has acquired a session-level advisory lock fails, and its session keeps the lock', async () => {
  await using bench = await begin('INSERT a')
  for (const sql of ['BEGIN', 'CALL lock()', 'CALL lock_and_unlock()']) await bench.client.query(sql)
  await rejects(bench.client.query('INSERT a'), { code: '40001', detail: /advisory lock/ })
  await bench.client.query('ROLLBACK')
  equal(bench.fakes.node(2).texts.filter((text) => /resume_locks\('\w+', '\{1:7:f\}', '\{1\}'/.test(text)).length, 1)
})

test('a lock call that lacks only its ReadyForQuery succeeds, and is not repeated', async () => {
  await using bench = await begin('nothing')
  await bench.client.query('SELECT lock()')
  await bench.client.query('SELECT x')
  const texts = [1, 2].flatMap((number) => bench.fakes.node(number).texts).filter((text) => /locks?\(/.test(text))
  deepEqual(
    texts.map((text) => text.replace(/'\w+', /, '')),
    ['SELECT lock()', `SELECT allwrite.resume_locks('{1:7:f}', '{1}')`],
  )
})

test('a transaction fails over if its statement has released the advisory lock that it acquired', async () => {
  await using bench = await begin('INSERT a')
  for (const sql of ['BEGIN', 'CALL lock_and_unlock()', 'INSERT a']) await bench.client.query(sql)
  equal((await bench.client.query('COMMIT')).command, 'COMMIT')
})
