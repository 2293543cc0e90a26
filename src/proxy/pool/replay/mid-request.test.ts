/** A client keeps its place in the protocol, wherever in a request its node dies. */
import { equal } from 'node:assert/strict'
import { once } from 'node:events'
import { test } from 'node:test'
import { deferred } from '../../../core/deferred.ts'
import { errorResponse } from '../../../wire/pgwire/errors.ts'
import { backendRules, FrameScanner, Part } from '../../../wire/pgwire/frames.ts'
import { parameterStatus } from '../../../wire/pgwire/login-messages.ts'
import {
  bindPlain,
  commandComplete,
  copyDone,
  dataRow,
  execute,
  frame,
  parse,
  query,
  sync,
} from '../../../wire/pgwire/messages.ts'
import { openPool } from '../../testing/standalone.ts'
import { fakeCluster, fakePool, loginAtFakes, type Script } from '../testing/fake-node.ts'

const run = (sql: string): Buffer[] => [parse('', sql), bindPlain('', ''), execute('')]

/** Returns the types of the responses to the messages. A last Query, which returns EmptyQueryResponse, marks their end. */
async function responsesTo(messages: Buffer[], first: Script, second: Script = () => undefined): Promise<string> {
  await using fakes = await fakeCluster(2)
  for (const [at, script] of [first, second].entries())
    fakes.node(at + 1).script = (text, session) => (text === '' ? frame('I', Buffer.alloc(0)) : script(text, session))
  await using pool = await openPool({
    ...fakePool(),
    routes: fakes.routes,
    log: { info: () => undefined, warn: () => undefined },
  })
  const socket = await loginAtFakes(pool.port)
  const { promise, resolve } = deferred<string>()
  let types = ''
  const scanner = new FrameScanner(backendRules, (type, _buffer, _start, _end, part) => {
    if (String.fromCharCode(type) === 'I') resolve(types)
    if (part & Part.last) types += String.fromCharCode(type)
  })
  socket
    .on('data', (chunk: Buffer) => scanner.push(chunk))
    .on('error', () => undefined)
    .on('close', () => resolve(`${types} closed`))
    .resume()
  socket.write(Buffer.concat([...messages, query('')]))
  return await promise
}

const row = dataRow(['x'.repeat(100)])
const diesInRow: Script = (text, session) => {
  if (text !== 'TABLE t') return undefined
  session.send(row.subarray(0, 50))
  return 'die'
}

test('a parameter that a replay reports does not split the row that the client has begun to receive', async () => {
  const response = Buffer.concat([parameterStatus('TimeZone', 'Asia/Tokyo'), row, commandComplete('SELECT 1')])
  equal(await responsesTo([query('TABLE t')], diesInRow, (text) => (text === 'TABLE t' ? response : undefined)), 'DSCZ')
})

test('if a replay differs after the client has received part of a row, the session ends', async () => {
  const differs: Script = (text) => (text === 'UPDATE t' ? commandComplete('UPDATE 2') : undefined)
  equal(
    await responsesTo(
      ['BEGIN', 'UPDATE t', 'TABLE t'].map((sql) => query(sql)),
      diesInRow,
      differs,
    ),
    'CZCZ closed',
  )
})

test('if a batch with a Query fails before that Query, it has one ReadyForQuery', async () => {
  const messages = [query('BEGIN'), query('UPDATE t'), ...run('INSERT a'), query('SAVEPOINT s'), sync]
  const dies: Script = (text) => (text === 'INSERT a' ? 'die' : undefined)
  const differs: Script = (text) => (text === 'UPDATE t' ? commandComplete('UPDATE 2') : undefined)
  equal(await responsesTo(messages, dies, differs), 'CZCZ12EZ')
})

test('if a node dies after a COPY has failed, the request has one error and one ReadyForQuery', async () => {
  const failsAndDies: Script = (text, session) => {
    if (text !== 'COPY t') return undefined
    session.send(
      frame('G', Buffer.alloc(3)),
      errorResponse({ severity: 'ERROR', sqlState: '22P02', message: 'invalid' }),
    )
    return 'die'
  }
  equal(await responsesTo([...run('COPY t'), sync, copyDone, sync], failsAndDies), '12GEZ')
})

test('a response is sent although the next pipelined request waits for a connection', async () => {
  await using fakes = await fakeCluster(1)
  const log = { info: () => undefined, warn: () => undefined }
  await using pool = await openPool({
    ...fakePool(),
    routes: fakes.routes,
    settings: { nodeConnectionsMax: 1, ConnectionBorrowTimeout: 1 },
    log,
  })
  const [holder, waiter] = [await loginAtFakes(pool.port), await loginAtFakes(pool.port)]
  holder.on('error', () => undefined).write(query('BEGIN'))
  await once(holder.resume(), 'data')
  waiter.on('error', () => undefined).write(Buffer.concat([query('SELECT 1'), query('SELECT 2')]))
  const [first] = await once(waiter.resume(), 'data')
  equal(String(first).match(/53300/g)?.length, 1)
})

test('if an autocommit statement loses a conflict after its client has a row, it is not replayed', async () => {
  let runs = 0
  const conflict = errorResponse({ severity: 'ERROR', sqlState: '40001', message: 'could not serialize access' })
  const losesAtCommit: Script = (text) =>
    text === 'UPDATE t' ? Buffer.concat([dataRow([String(++runs)]), commandComplete('UPDATE 1'), conflict]) : undefined
  equal(await responsesTo([...run('UPDATE t'), sync], losesAtCommit), '12DCEZ')
  equal(runs, 1)
})
