import { deepEqual, equal } from 'node:assert/strict'
import { PassThrough } from 'node:stream'
import { test } from 'node:test'
import { setImmediate as settle } from 'node:timers/promises'
import { jsonLine, readJsonLines } from './json-lines.ts'

async function read(chunks: Iterable<string | Buffer>, lengthMax = 100) {
  const [stream, messages, errors] = [new PassThrough(), [] as unknown[], [] as string[]]
  readJsonLines(stream, (message) => messages.push(message), {
    lengthMax,
    onError: ({ message }) => errors.push(message),
  })
  for (const chunk of chunks) {
    stream.write(chunk)
    await settle()
  }
  return { messages, errors }
}

test('messages arrive whole, wherever their bytes are split', async () => {
  const messages = [{ text: 'größer\n€' }, {}, { text: '\u2028' }]
  const bytes = Buffer.from(messages.map(jsonLine).join(''))
  for (let at = 0; at <= bytes.length; at++)
    deepEqual(await read([bytes.subarray(0, at), bytes.subarray(at)]), { messages, errors: [] })
})

test('a line that is too long fails before it ends', async () => {
  deepEqual(await read(['{}\n"12345', '67890'], 10), { messages: [{}], errors: ['the message is too long'] })
})

test('no message follows one that is not JSON', async () => {
  const { messages, errors } = await read(['1\n{\n2\n', '3\n'])
  deepEqual(messages, [1])
  equal(errors.length, 1)
})
