import assert from 'node:assert/strict'
import type { Socket } from 'node:net'
import { PassThrough } from 'node:stream'
import { test } from 'node:test'
import { FrameScanner, frontendRules, headBytes, Part } from '../wire/pgwire/frames.ts'
import { copyData, copyDone } from '../wire/pgwire/messages.ts'
import { ClientInput } from './client-input.ts'

test('however COPY data is split into chunks, each item consists of whole frames and no byte changes', async () => {
  const rows = ['1\tone\n', '', '2\ttwo\n3\t', 'three\n']
  const sent = Buffer.concat([...rows.map((row) => copyData(Buffer.from(row))), copyDone])
  for (let size = 1; size <= sent.length; size++) {
    const socket = new PassThrough()
    const input = new ClientInput(socket as unknown as Socket, Buffer.alloc(0))
    for (let at = 0; at < sent.length; at += size) socket.write(Buffer.from(sent.subarray(at, at + size)))
    socket.end()
    let received = ''
    const scanner = new FrameScanner(frontendRules, (type, buffer, start, end, part) => {
      assert.equal(part, Part.whole, `chunks of ${size} bytes`)
      received += type === copyDone[0] ? '(done)' : buffer.toString('latin1', start + headBytes, end)
    })
    for (let item = await input.next(); item; item = await input.next()) {
      scanner.push(item.bytes)
      assert(scanner.atBoundary, `chunks of ${size} bytes`)
    }
    assert.equal(received, `${rows.join('')}(done)`)
  }
})
