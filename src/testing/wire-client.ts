/**
 * A client for protocol sequences that `pg` does not send. It returns responses as text that two servers can be compared by.
 *
 * @module
 */
import { Client } from 'pg'
import { parseErrorFields } from '../wire/pgwire/errors.ts'
import { execute, flush, frame, parse } from '../wire/pgwire/messages.ts'

export { close, copyData, copyDone, describe, parse, query, sync } from '../wire/pgwire/messages.ts'

/** Returns Bind and Execute for a prepared statement. */
export function call(name: string, ...values: (string | number)[]): Buffer {
  const parameters = values.map(String).map((value) => {
    const bytes = Buffer.from(`\0\0\0\0${value}`)
    bytes.writeUInt32BE(bytes.length - 4)
    return bytes
  })
  const head = Buffer.from([0, ...Buffer.from(name), 0, 0, 0, 0, values.length])
  return Buffer.concat([frame('B', Buffer.concat([head, ...parameters, Buffer.alloc(2)])), execute('')])
}

/** Returns Parse, Bind and Execute for the unnamed statement. */
export const run = (sql: string, ...values: (string | number)[]): Buffer =>
  Buffer.concat([parse('', sql), call('', ...values)])

export interface WireClient extends AsyncDisposable {
  /** Sends one request, and resolves to its response up to ReadyForQuery. Notices and parameter reports are omitted. */
  request(...messages: Buffer[]): Promise<string>
  /** Sends one statement's messages and a Flush, and resolves to the response up to its command tag or error. */
  flush(...messages: Buffer[]): Promise<string>
}

function textOf(type: string, body: Buffer): string {
  if (type === 'E') return `E ${parseErrorFields(body).sqlState}`
  return 'CDZ'.includes(type) ? `${type} ${JSON.stringify(body.toString())}` : type
}

export async function connectWireClient(connectionString: string): Promise<WireClient> {
  const client = new Client({ connectionString })
  client.on('error', () => undefined)
  await client.connect()
  const { stream } = client.connection
  let unread = Buffer.alloc(0)
  let response: string[] = []
  let lastTypes = ''
  let answer = (_text: string): void => undefined
  stream.removeAllListeners('data')
  stream.on('close', () => answer([...response, 'closed'].join(', ')))
  stream.on('data', (chunk: Buffer) => {
    unread = Buffer.concat([unread, chunk])
    while (unread.length >= 5 && unread.length > unread.readUInt32BE(1)) {
      const [type, end] = [unread.toString('latin1', 0, 1), 1 + unread.readUInt32BE(1)]
      if (!'NS'.includes(type)) response.push(textOf(type, unread.subarray(5, end)))
      unread = unread.subarray(end)
      if (lastTypes.includes(type)) answer(response.join(', '))
    }
  })
  const exchange = (messages: readonly Buffer[], until: string): Promise<string> =>
    new Promise((resolve) => {
      response = []
      lastTypes = until
      answer = resolve
      stream.write(Buffer.concat(messages))
    })
  return {
    request: (...messages) => exchange(messages, 'Z'),
    flush: (...messages) => exchange([...messages, flush], 'CE'),
    [Symbol.asyncDispose]: () => client.end(),
  }
}
