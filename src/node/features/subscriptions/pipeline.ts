/**
 * Sends many statements through node-postgres in one round trip, and parses each distinct text once.
 *
 * @module
 */
import type pg from 'pg'

/** The values are in text format. */
export interface PipelinedStatement {
  readonly text: string
  readonly values: readonly (Uint8Array | null)[]
}

/** The connection that node-postgres passes to a custom query object (see its lib/query.js). */
interface Connection {
  readonly stream: { cork(): void; uncork(): void; write(bytes: Buffer): void }
  close(message: { readonly type: 'S'; readonly name: string }): void
  parse(message: { readonly name: string; readonly text: string }): void
  sync(): void
}

/** A pipeline that finds more statements than this reuses their names. */
const preparedMax = 100

/** The end of a Bind message, and an Execute message for all rows of the unnamed portal. */
const executeBytes = Buffer.from('\0\0E\0\0\0\x09\0\0\0\0\0', 'latin1')
/** The bytes of a Bind message without its statement's name and its values. */
const bindBytes = 13

/** Encodes a Bind and an Execute message for each statement. The driver would convert each value, and write each message separately. */
function encode(statements: readonly PipelinedStatement[], names: readonly Buffer[]): Buffer {
  const sizes = statements.map(({ values }, i) =>
    values.reduce((sum, value) => sum + 4 + (value?.length ?? 0), bindBytes + (names[i]?.length ?? 0)),
  )
  const bytes = Buffer.alloc(sizes.reduce((sum, size) => sum + size + executeBytes.length - 2, 0))
  let at = 0
  const append = (part: Uint8Array = Buffer.alloc(0)): void => {
    bytes.set(part, at)
    at += part.length
  }
  statements.forEach(({ values }, i) => {
    bytes[at] = 0x42
    at = bytes.writeInt32BE((sizes[i] ?? 0) - 1, at + 1) + 1
    append(names[i])
    at = bytes.writeUInt16BE(values.length, at + 3)
    for (const value of values) {
      at = bytes.writeInt32BE(value?.length ?? -1, at)
      if (value !== null) append(value)
    }
    append(executeBytes)
  })
  return bytes
}

/**
 * Returns a function that runs statements without result rows, and resolves with their command tags. It throws the error of the
 * first statement that fails, and the server skips the rest.
 *
 * Use it for one transaction only. After that, DDL can change the types of the parameters.
 */
export function createPipeline(): (client: pg.Client, statements: readonly PipelinedStatement[]) => Promise<string[]> {
  const prepared = new Map<string, Buffer>()

  const send = (connection: Connection, statements: readonly PipelinedStatement[]): void => {
    const prepare = (text: string): Buffer => {
      const name = `pipelined_${prepared.size}`
      connection.close({ type: 'S', name })
      connection.parse({ name, text })
      return Buffer.from(name)
    }
    if (prepared.size > preparedMax) prepared.clear()
    connection.stream.cork()
    const names = statements.map(({ text }) => prepared.getOrInsertComputed(text, prepare))
    connection.stream.write(encode(statements, names))
    connection.sync()
    connection.stream.uncork()
  }

  return (client, statements) =>
    new Promise((resolve, reject) => {
      const tags: string[] = []
      const query = {
        submit: (connection: Connection) => send(connection, statements),
        handleCommandComplete: ({ text }: { readonly text: string }) => tags.push(text),
        handleError: reject,
        handleReadyForQuery: () => resolve(tags),
      }
      client.query(query as unknown as pg.Submittable)
    })
}
