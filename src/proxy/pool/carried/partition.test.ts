import { equal, rejects } from 'node:assert/strict'
import { once } from 'node:events'
import { test } from 'node:test'
import { Client } from 'pg'
import { commandComplete } from '../../../wire/pgwire/messages.ts'
import { reportMessage, type Report } from '../../../wire/pgwire/report.ts'
import { openPool } from '../../testing/standalone.ts'
import { fakeCluster, fakePool, password } from '../testing/fake-node.ts'

const locked: Report[] = [{ change: 'locks' }, { effect: 'locksChanged' }, { lockChange: { lock: '1:7:f', by: 1 } }]

test('a partition ends the sessions that hold or acquire an advisory lock, and no other', async () => {
  await using fakes = await fakeCluster(1)
  fakes.node(1).script = (text) =>
    text === 'SELECT lock()' ? Buffer.concat([...locked.map(reportMessage), commandComplete('SELECT 1')]) : undefined
  const listeners = new Set<() => void>()
  const routes = Object.assign(fakes.routes, {
    isPartitioned: false,
    onReport: (listener: () => void) => (listeners.add(listener), () => void listeners.delete(listener)),
  })
  const log = { info: () => undefined, warn: () => undefined }
  await using pool = await openPool({ routes, ...fakePool(), settings: {}, log })
  const connect = (): Promise<Client> =>
    new Client({ host: '127.0.0.1', port: pool.port, user: 'app', password }).on('error', () => undefined).connect()
  const [holder, next, other] = await Promise.all([connect(), connect(), connect()])
  await holder.query('SELECT lock()')
  const ended = once(holder, 'error')
  Object.assign(routes, { isPartitioned: true })
  for (const listener of listeners) listener()
  equal((await ended)[0].code, '57P01')
  await rejects(next.query('SELECT lock()'), { code: '57P01', message: /advisory locks/ })
  await other.query('SELECT x')
})
