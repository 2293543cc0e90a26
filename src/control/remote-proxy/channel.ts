/**
 * Calls and notifications in both directions over one stream, as lines of JSON.
 *
 * @module
 */
import type { Socket } from 'node:net'
import * as v from 'valibot'
import { AllwriteError } from '../../core/errors.ts'
import { hungMsMax } from '../../liveness/silence.ts'
import { afterSilence } from '../../liveness/timers.ts'
import { jsonLine, readJsonLines } from '../ipc/json-lines.ts'

/** Each handler validates its argument. If that of a notification throws, the channel closes. */
export type Handlers = Readonly<Record<string, (body: unknown) => unknown>>

export interface Channel {
  notify(method: string, body: unknown): void
  /** @throws AllwriteError unavailable if the handler throws, the channel closes, or the response is late */
  call(method: string, body: unknown, withinMs?: number): Promise<unknown>
}

const messageSchema = v.object({
  /** Absent in a response. */
  method: v.optional(v.string()),
  /** Absent in a notification. */
  id: v.optional(v.number()),
  body: v.optional(v.unknown()),
  error: v.optional(v.string()),
})
type Message = v.InferOutput<typeof messageSchema>

/** Bounds a line, and the output that the other side has not read. The longest line contains pg_hba.conf and root.crt. */
const bufferBytesMax = 4 * 1024 * 1024

export function openChannel(stream: Socket, handlers: Handlers): Channel {
  const byMethod = new Map(Object.entries(handlers))
  const pending = new Map<number | undefined, (response: Message) => void>()
  let lastId = 0
  const send = (message: Message): void => {
    if (stream.writableLength > bufferBytesMax) stream.destroy()
    else if (stream.writable) stream.write(jsonLine(message))
  }
  const respond = async (id: number, method: string, body: unknown): Promise<void> => {
    const handler = byMethod.get(method)
    try {
      send(handler === undefined ? { id, error: 'unknown request' } : { id, body: await handler(body) })
    } catch (thrown) {
      send({ id, error: AllwriteError.from(thrown).message })
    }
  }
  const onMessage = (value: unknown): void => {
    const message = v.parse(messageSchema, value)
    const { id, method, body } = message
    if (method === undefined) pending.get(id)?.(message)
    else if (id !== undefined) void respond(id, method, body)
    // A later release may send further notifications.
    else Promise.resolve(byMethod.get(method)?.(body)).catch(() => stream.destroy())
  }
  readJsonLines(
    stream.on('error', () => undefined),
    onMessage,
    { lengthMax: bufferBytesMax },
  )
  stream.once('close', () => pending.forEach((settle) => settle({ error: 'the connection was closed' })))
  return {
    notify: (method, body) => send({ method, body }),
    async call(method, body, withinMs = hungMsMax) {
      const id = ++lastId
      const { promise, resolve } = Promise.withResolvers<Message>()
      using _ = afterSilence(withinMs, () => resolve({ error: 'the request timed out' }))
      pending.set(id, resolve)
      send({ id, method, body })
      const response = await promise
      pending.delete(id)
      if (response.error !== undefined) throw new AllwriteError('unavailable', response.error)
      return response.body
    },
  }
}
