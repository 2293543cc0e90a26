/**
 * Collects the response to a Query that the relay has sent on its own behalf.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { createMessageSplitter } from '../../wire/pgoutput/copy-stream.ts'
import { parseErrorFields } from '../../wire/pgwire/errors.ts'
import { typeByte } from '../../wire/pgwire/frames.ts'

type Row = readonly (string | null)[]

export interface HiddenQuery {
  /** Takes the next part of the server's output. */
  readonly push: (bytes: Buffer) => void
  /** Resolves to the last row. Rejects with the server's error, or when the signal aborts. */
  readonly row: Promise<Row>
}

/** Converts the body of a server's ErrorResponse. */
export function errorOfResponse(body: Buffer): AllwriteError {
  const { message, sqlState, detail, hint } = parseErrorFields(body)
  return new AllwriteError('postgres', message, { sqlState, detail, hint })
}

function parseRow(body: Buffer): Row {
  let at = 2
  return Array.from({ length: body.readUInt16BE(0) }, () => {
    const length = body.readInt32BE(at)
    at += 4 + Math.max(0, length)
    return length < 0 ? null : body.toString('utf8', at - length, at)
  })
}

export function startHiddenQuery(signal: AbortSignal): HiddenQuery {
  const { promise, resolve, reject } = Promise.withResolvers<Row>()
  let row: Row = []
  let error: AllwriteError | undefined
  const abort = (): void => reject(error ?? signal.reason)
  signal.addEventListener('abort', abort)
  if (signal.aborted) abort()
  return {
    row: promise.finally(() => signal.removeEventListener('abort', abort)),
    push: createMessageSplitter((type, bytes, start, end) => {
      if (type === typeByte('D')) row = parseRow(bytes.subarray(start, end))
      else if (type === typeByte('E')) error = errorOfResponse(bytes.subarray(start, end))
      else if (type === typeByte('Z')) return error ? reject(error) : resolve(row)
    }),
  }
}
