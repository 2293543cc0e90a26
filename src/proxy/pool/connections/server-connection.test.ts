import { deepEqual } from 'node:assert/strict'
import type { Socket } from 'node:net'
import { Duplex } from 'node:stream'
import { test } from 'node:test'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { encodeAnnouncement } from '../../../login/outcome.ts'
import {
  bindComplete,
  bindPlain,
  closeComplete,
  commandComplete,
  execute,
  frame,
  noData,
  parse,
  parseComplete,
  sync,
} from '../../../wire/pgwire/messages.ts'
import type { Target } from '../../contract.ts'
import { ServerConnection } from './server-connection.ts'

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
  connection.replaceInternal('s')
  connection.forward('parse', parse('s', 'INSERT'))
  connection.describeInternal('s', undefined)
  connection.forward('bind', bindPlain('', 's'))
  connection.forward('execute', execute(''))
  connection.forward('sync', sync)
  const inserted = commandComplete('INSERT 0 1')
  const description = [frame('t', Buffer.alloc(2)), noData]
  socket.push(encodeAnnouncement('1', [closeComplete, parseComplete, ...description, bindComplete, inserted]))
  await nextTurn()
  deepEqual(connection.announced?.answer, Buffer.concat([parseComplete, bindComplete, inserted]))
})
