/**
 * Reads the change stream inside a writeset, in which each message is prefixed with a `u32` length. The input is one
 * buffer, or the chunks of a large writeset, which can be split at any byte.
 *
 * @module
 */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import { Reassembler } from '../../wire/reassemble.ts'

/** The number of bytes of a large writeset to process before yielding to the event loop. */
const sliceBytes = 64 * 1024

const broken = (): AllwriteError => new AllwriteError('journal_corrupt', 'a writeset does not end with a whole message')

/** Calls `onMessage` for every message of an inline writeset. */
export const forEachMessage = (bytes: Uint8Array, onMessage: (message: Buffer) => void): void => {
  const view = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  let at = 0
  while (at < view.length) {
    if (at + 4 > view.length) throw broken()
    const end = at + 4 + view.readUInt32BE(at)
    if (end > view.length) throw broken()
    onMessage(view.subarray(at + 4, end))
    at = end
  }
}

/** Returns the number of messages of all types in an inline writeset. */
export const countMessages = (bytes: Uint8Array): number => {
  const view = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  let count = 0
  for (let at = 0; at + 4 <= view.length; at += 4 + view.readUInt32BE(at)) count += 1
  return count
}

/** Splits chunks into slices that are small enough not to block the event loop. */
export async function* slicesOf(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  for await (const chunk of chunks) {
    for (let at = 0; at < chunk.length; at += sliceBytes) {
      yield chunk.subarray(at, at + sliceBytes)
      await nextTurn()
    }
  }
}

/** Reassembles messages from chunks. `push` takes a chunk, and `end` checks that no partial message remains. */
export const createMessageJoiner = (
  onMessage: (message: Buffer) => void,
): { push(chunk: Uint8Array): void; end(): void } => {
  const messages = new Reassembler({
    headerBytes: 4,
    sizeAt: (bytes, at) => 4 + bytes.readUInt32BE(at),
    onMessage: (bytes, start, end) => onMessage(bytes.subarray(start + 4, end)),
  })
  return {
    push: (chunk) => messages.push(Buffer.from(chunk.buffer, chunk.byteOffset, chunk.byteLength)),
    end() {
      if (messages.isInsideMessage) throw broken()
    },
  }
}
