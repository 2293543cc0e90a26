/**
 * Calls, shared numbers and connections between real threads.
 *
 * @module
 */
import { deepEqual, equal, match, ok, rejects, throws } from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { readdirSync } from 'node:fs'
import { connect, createServer, type AddressInfo, type Socket } from 'node:net'
import { text } from 'node:stream/consumers'
import { after, test, type TestContext } from 'node:test'
import { fileURLToPath } from 'node:url'
import { AllwriteError } from '../core/errors.ts'
import { usableThreads } from './group.ts'
import { SharedNumbers } from './shared-numbers.ts'
import type { TestService } from './testing/worker.ts'
import { startWorker } from './thread.ts'

const module = fileURLToPath(new URL('testing/worker.js', import.meta.url))
const worker = await startWorker(module, {}, ({ link }) => link.serve('list', []))
const remote = worker.link.remote<TestService>('test')
after(() => worker.stop())

const listen = async (t: TestContext, onSocket: (socket: Socket) => void) => {
  const server = createServer({ pauseOnConnect: true, allowHalfOpen: true }, onSocket)
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.after(() => server.close())
  return () => connect((server.address() as AddressInfo).port, '127.0.0.1')
}

test('if Node.js lacks an internal interface for passing sockets, one thread is used and a warning says so', (t) => {
  const warnings: string[] = []
  const warn = (message: string) => void warnings.push(message)
  equal(usableThreads(4, warn), 4)
  t.mock.method(process as unknown as { binding(): object }, 'binding', () => ({}))
  deepEqual([usableThreads(1, warn), warnings], [1, []])
  equal(usableThreads(4, warn), 1)
  match(warnings.join(), /^using one thread instead of 4, because Node\.js v\d+/)
})

test('values arrive unchanged', async () => {
  const value = { bytes: Buffer.from('abc'), map: new Map([['a', new Set([1n])]]), list: [null, undefined] }
  deepEqual(await remote.call('echo', value), value)
  const parsed = JSON.parse('{"__proto__": {"a": 1}}')
  deepEqual(await remote.call('echo', parsed), parsed)
})

test('an object that would lose its methods is rejected', () => {
  throws(() => remote.notify('echo', new URL('http://localhost')), /only plain data/)
})

test('an error keeps its SQLSTATE, hint and cause', async () => {
  const cause = Object.assign(new Error('inner'), { code: '23505' })
  const sent = new AllwriteError('conflict', 'outer', { hint: 'Retry.', cause })
  const error = await remote.call('fail', sent).catch((thrown) => thrown)
  ok(error instanceof AllwriteError)
  deepEqual([error.message, error.code, error.sqlState, error.hint], ['outer', 'conflict', '40001', 'Retry.'])
  equal((error.cause as typeof cause).code, '23505')
})

test('functions and abort signals work in the other thread', async () => {
  equal(await remote.call('apply', (value) => value + 1), 21)
  const controller = new AbortController()
  const waiting = remote.call('waitForAbort', controller.signal)
  equal(await Promise.race([waiting, remote.call('echo', 'still waiting')]), 'still waiting')
  controller.abort()
  await Promise.all([waiting, remote.call('waitForAbort', controller.signal)])
})

test('a blocking call follows the earlier notifications', async () => {
  const numbers = Array.from({ length: 1_000 }, (_, index) => index)
  deepEqual(await remote.call('report', numbers), numbers)
})

test('a call to a closed service fails', async () => {
  await rejects(worker.link.remote<TestService>('closed').call('echo', 1), { code: 'unavailable' })
})

test('concurrent updates of shared numbers are not lost', async () => {
  const shared = new SharedNumbers(['count', 'highest'])
  const counting = remote.call('count', shared.memory, 100_000)
  worker.link.flush()
  for (let i = 0; i < 100_000; i++) shared.raise('highest', shared.add('count', 1))
  await counting
  deepEqual([shared.get('count'), shared.get('highest')], [200_000, 200_000])
})

test('each of many connections reaches the worker with its own tag, and no descriptor leaks', async (t) => {
  const closed: Promise<void>[] = []
  const open = await listen(t, (socket) => closed.push(worker.sockets.send('echo', socket, socket.remotePort)))
  const before = readdirSync('/proc/self/fd').length
  const talk = async () => {
    const client = open()
    await once(client, 'connect')
    const expected = `${client.localPort}:hello`
    equal(await text(client.end('hello')), expected)
  }
  await Promise.all(Array.from({ length: 400 }, talk))
  await Promise.all(closed)
  equal(readdirSync('/proc/self/fd').length, before)
})

test('a connection returns to the main thread with its unread bytes', async (t) => {
  worker.sockets.receive('back', (socket) => socket.pipe(socket))
  const open = await listen(t, (socket) => void worker.sockets.send('return', socket))
  const long = Array.from({ length: 100_000 }, (_, index) => index).join()
  for (const sent of ['short', long]) equal(await text(open().end(sent)), sent)
})

test('a connection without a handler is closed', async (t) => {
  const open = await listen(t, (socket) => void worker.sockets.send('nowhere', socket))
  equal(await text(open()), '')
})

test('a worker that cannot start reports why', async () => {
  await rejects(
    startWorker(module, { fails: true }, () => undefined),
    { code: 'configuration' },
  )
  await rejects(
    startWorker(`${module}.missing.js`, {}, () => undefined),
    /Cannot find module/,
  )
})

test('the process ends when a worker does', () => {
  const script = `import('${new URL('thread.js', import.meta.url).href}').then(async ({ startWorker }) => {
    const { link } = await startWorker(${JSON.stringify(module)}, {}, () => {})
    link.remote('test').notify('exit')
    setInterval(() => {}, 1000)
  })`
  const { status, stderr } = spawnSync(process.execPath, ['--eval', script], { encoding: 'utf8', timeout: 60_000 })
  equal(status, 1)
  match(stderr, /a worker thread exited with code 3/)
})
