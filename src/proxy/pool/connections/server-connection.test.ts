import { deepEqual } from 'node:assert/strict'
import type { Socket } from 'node:net'
import { Duplex } from 'node:stream'
import { test } from 'node:test'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { announcement } from '../testing/fake-node.ts'
import {
  bindComplete,
  closeComplete,
  commandComplete,
  frame,
  noData,
  parseComplete,
} from '../../../wire/pgwire/messages.ts'
import type { Target } from '../../contract.ts'
import { ServerConnection, type Borrower } from './server-connection.ts'

test('an announced response omits the responses to the pool’s own messages', async () => {
  const socket = new Duplex({ read: () => undefined, write: (_bytes, _encoding, done) => done() })
  const connection = new ServerConnection({
    socket: socket as Socket,
    leftover: Buffer.alloc(0),
    target: { node: 1 } as Target,
    id: 'id',
    database: 'postgres',
    pid: 1,
    secret: Buffer.alloc(4),
    parameters: new Map(),
    onClosed: () => undefined,
  })
  for (const kind of ['close', 'parse', 'describe', 'bind', 'execute', 'sync'] as const)
    connection.exchange.send(kind, undefined, kind === 'close' || kind === 'describe' ? 'errors' : 'client')
  const inserted = commandComplete('INSERT 0 1')
  const description = [frame('t', Buffer.alloc(2)), noData]
  socket.push(announcement(1, [closeComplete, parseComplete, ...description, bindComplete, inserted]))
  await nextTurn()
  const shown: Buffer[] = []
  const borrower: Partial<Borrower> = { onResponse: (_, buffer, start, end) => shown.push(buffer.subarray(start, end)) }
  connection.deliver(connection.announced(1)!, borrower as Borrower)
  deepEqual(shown, [parseComplete, bindComplete, inserted])
})
