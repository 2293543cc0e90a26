/**
 * Runs COPY … FROM STDIN through node-postgres, with backpressure from the socket.
 *
 * @module
 */
import type { Socket } from 'node:net'
import type pg from 'pg'
import { waitForDrain } from './drained.ts'

/** The connection that node-postgres passes to a custom query object (see its lib/query.js). */
interface Connection {
  readonly stream: Pick<Socket, 'writableNeedDrain' | 'once' | 'removeListener'>
  query(text: string): void
  sendCopyFromChunk(chunk: Buffer): void
  endCopyFrom(): void
  sendCopyFail(message: string): void
}

class CopyIn {
  readonly #text: string
  readonly #pieces: AsyncIterable<Buffer>
  readonly #resolve: () => void
  readonly #reject: (error: unknown) => void
  /** The source's error, if the copy was aborted here. It is reported instead of the server's resulting error. */
  #given: { readonly why: unknown } | undefined
  #over = false

  constructor(text: string, pieces: AsyncIterable<Buffer>, resolve: () => void, reject: (error: unknown) => void) {
    this.#text = text
    this.#pieces = pieces
    this.#resolve = resolve
    this.#reject = reject
  }

  submit(connection: Connection): void {
    connection.query(this.#text)
  }

  handleCopyInResponse(connection: Connection): void {
    void this.#send(connection)
  }

  async #send(connection: Connection): Promise<void> {
    try {
      for await (const piece of this.#pieces) {
        // The COPY has failed on the server, so stop sending.
        if (this.#over) return
        connection.sendCopyFromChunk(piece)
        if (connection.stream.writableNeedDrain) await waitForDrain(connection.stream)
      }
      if (!this.#over) connection.endCopyFrom()
    } catch (error) {
      this.#given = { why: error }
      if (!this.#over) connection.sendCopyFail('could not read from the COPY source')
    }
  }

  handleCommandComplete(): void {
    this.#over = true
  }

  handleError(error: unknown): void {
    this.#over = true
    this.#reject(this.#given === undefined ? error : this.#given.why)
  }

  handleReadyForQuery(): void {
    // This has no effect if the promise was already rejected.
    this.#resolve()
  }
}

/**
 * Runs a COPY statement with `pieces` as its input.
 * @throws the server's error, or the error that `pieces` throws
 */
export const copyIn = (client: pg.Client, text: string, pieces: AsyncIterable<Buffer>): Promise<void> =>
  new Promise((resolve, reject) => {
    client.query(new CopyIn(text, pieces, resolve, reject) as unknown as pg.Submittable)
  })
