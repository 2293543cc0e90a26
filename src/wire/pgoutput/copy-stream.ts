/**
 * Framing for CopyBoth mode: splits a byte stream into protocol messages, and builds the status and keepalive messages
 * of a replication connection.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { Reassembler } from '../reassemble.ts'

/** The maximum accepted message size on a replication connection: PostgreSQL's 1 GB allocation limit plus framing. */
export const replicationMessageBytesMax = 0x4000_0000 + 1024

/** Receives one message: its type byte and its body, `bytes[start, end)`, which is valid only during the call. */
export type OnMessage = (type: number, bytes: Buffer, start: number, end: number) => void

/**
 * Returns a function that consumes socket chunks and calls `onMessage` for every complete message. An incomplete
 * message is buffered as a list of chunks, so that a large one is not copied again for every chunk.
 * @throws AllwriteError protocol if a message length is invalid
 */
export const createMessageSplitter = (onMessage: OnMessage): ((chunk: Buffer) => void) => {
  const messages = new Reassembler({
    headerBytes: 5,
    sizeAt(bytes, at) {
      const length = bytes.readUInt32BE(at + 1)
      if (length >= 4 && length <= replicationMessageBytesMax) return 1 + length
      throw new AllwriteError('protocol', `invalid message length ${length} on a replication connection`)
    },
    onMessage: (bytes, start, end) => onMessage(bytes[start] as number, bytes, start + 5, end),
  })
  return (chunk) => messages.push(chunk)
}

/** Microseconds between the Unix and the PostgreSQL epoch (2000-01-01). */
const postgresEpochMicros = 946_684_800_000_000n

/** Converts Unix time in ms to a 64-bit PostgreSQL timestamp. */
export const postgresTimestamp = (unixMs: number): bigint => BigInt(Math.round(unixMs * 1000)) - postgresEpochMicros

/**
 * Builds a CopyData message with a standby status update, reporting everything up to `lsn` as received, flushed and
 * applied. If `reply` is set, the server responds immediately with a keepalive.
 */
export const standbyStatusUpdate = (lsn: bigint, nowMs: number, reply = false): Buffer => {
  const message = Buffer.alloc(5 + 34)
  message.write('d', 0)
  message.writeUInt32BE(4 + 34, 1)
  message.write('r', 5)
  message.writeBigUInt64BE(lsn, 6)
  message.writeBigUInt64BE(lsn, 14)
  message.writeBigUInt64BE(lsn, 22)
  message.writeBigInt64BE(postgresTimestamp(nowMs), 30)
  message[38] = reply ? 1 : 0
  return message
}

/**
 * Builds a CopyData message with a primary keepalive. If `reply` is set, the worker responds immediately with its
 * progress.
 */
export const keepalive = (lsn: bigint, nowMs: number, reply: boolean): Buffer => {
  const message = Buffer.alloc(5 + 18)
  message.write('d', 0)
  message.writeUInt32BE(4 + 18, 1)
  message.write('k', 5)
  message.writeBigUInt64BE(lsn, 6)
  message.writeBigInt64BE(postgresTimestamp(nowMs), 14)
  message[22] = reply ? 1 : 0
  return message
}
