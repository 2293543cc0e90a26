/**
 * Sends many statements through node-postgres in one round trip, and parses each distinct text once.
 *
 * @module
 */
import type pg from 'pg'
import type { SqlStatement } from '../../feature-api.ts'

/** The connection that node-postgres passes to a custom query object (see its lib/query.js). */
interface Connection {
  readonly stream: { cork(): void; uncork(): void }
  close(message: { readonly type: 'S'; readonly name: string }): void
  parse(message: { readonly name: string; readonly text: string }): void
  bind(message: { readonly statement: string; readonly values: SqlStatement['values'] }): void
  execute(): void
  sync(): void
}

function send(connection: Connection, statements: readonly SqlStatement[]): void {
  const names = new Map<string, string>()
  connection.stream.cork()
  for (const { text, values } of statements) {
    let name = names.get(text)
    if (name === undefined) {
      name = `pipelined_${names.size}`
      names.set(text, name)
      // Statements are not kept between pipelines, because DDL can change the types of their parameters.
      connection.close({ type: 'S', name })
      connection.parse({ name, text })
    }
    connection.bind({ statement: name, values })
    connection.execute()
  }
  connection.sync()
  connection.stream.uncork()
}

/**
 * Runs statements that return no rows, and resolves with their command tags.
 * @throws the error of the first statement that fails; the server skips the rest
 */
export const runPipeline = (client: pg.Client, statements: readonly SqlStatement[]): Promise<string[]> =>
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
