/**
 * Filters the change stream that a replication client receives. It hides the agent's own logical messages and the
 * schema `allwrite`. The tables in that schema are internal, and other sessions' statements pass through them,
 * including the passwords of user mappings.
 *
 * The filter works on the bytes in transit. It inspects and buffers only the start of each message, whatever its size.
 *
 * It understands pgoutput (PostgreSQL manual, "Logical Replication Message Formats", protocols 1 to 4) and
 * test_decoding. The output of other plugins is forwarded unchanged.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { replicationMessageBytesMax } from '../../wire/pgoutput/copy-stream.ts'

const hiddenSchema = 'allwrite'

/** Returns whether a change is shown to the client. `bytes` is the start of the change, or all of it if it is short. */
export type ChangeFilter = (bytes: Buffer) => boolean

/** Returns a filter for one stream from a slot with this plugin, starting at its START_REPLICATION. */
export const createChangeFilter = (plugin: string | undefined): ChangeFilter => {
  if (plugin === 'pgoutput') return pgoutputShown()
  if (plugin === 'test_decoding') return testDecodingShown
  return () => true
}

const testDecodingPattern =
  /^(?:table allwrite\.|message: transactional: (?:0 prefix: allwrite|. prefix: allwrite_flush), )/

const testDecodingShown: ChangeFilter = (bytes) => !testDecodingPattern.test(bytes.toString('latin1'))

/** Reads a NUL-terminated string that is no longer than an identifier. */
const cString = (bytes: Buffer, at: number): string => {
  const end = bytes.indexOf(0, at)
  return end < 0 ? '' : bytes.toString('utf8', at, end)
}

const pgoutputShown = (): ChangeFilter => {
  /** The relation IDs that the stream has assigned to tables in the hidden schema. */
  const hidden = new Set<number>()
  /** Between Stream Start and Stream Stop, each message begins with a transaction ID. */
  let streaming = false
  return (bytes) => {
    const type = String.fromCharCode(bytes[0] ?? 0)
    const at = streaming ? 5 : 1
    switch (type) {
      case 'S':
        streaming = true
        return true
      case 'E':
        streaming = false
        return true
      case 'R': {
        const relation = bytes.readUInt32BE(at)
        if (cString(bytes, at + 4) !== hiddenSchema) {
          hidden.delete(relation)
          return true
        }
        hidden.add(relation)
        return false
      }
      case 'I':
      case 'U':
      case 'D':
        return !hidden.has(bytes.readUInt32BE(at))
      case 'T':
        // The count and options precede the first relation. Hidden and visible tables are never truncated together.
        return !hidden.has(bytes.readUInt32BE(at + 5))
      case 'M':
        // The lowest flag marks a transactional message. Of the agent's own, only allwrite_flush can be one.
        return !((bytes.readUInt8(at) & 1) === 1 ? /^allwrite_flush$/ : /^allwrite(_flush)?$/).test(
          cString(bytes, at + 9),
        )
      default:
        return true
    }
  }
}

/**
 * The number of bytes inspected in a message's body: the XLogData header (25 bytes) and the longest prefix that a
 * filter needs.
 */
const peekBytesMax = 256
const copyData = 0x64
/** The XLogData message. Its type, two LSNs and a timestamp precede the change. */
const walData = 0x77
const walDataBytes = 25

export interface ServerOutputFilter {
  /** Filters a chunk and forwards the visible parts. */
  push(chunk: Buffer): void
  /** Sets the filter for the following changes. */
  show(shown: ChangeFilter): void
  /** Whether a message has been forwarded only in part. No other message may be sent to the client meanwhile. */
  readonly midMessage: boolean
}

export interface ServerOutputFilterOptions {
  readonly forward: (bytes: Buffer) => void
  /**
   * Called for each forwarded message other than CopyData, before any of it is forwarded. `body` is the start of its
   * body.
   */
  readonly onMessage: (type: number, body: Buffer) => void
}

/**
 * Creates a filter that splits the server's output into messages.
 * @throws AllwriteError protocol if a message has an invalid length
 */
export const createServerOutputFilter = ({ forward, onMessage }: ServerOutputFilterOptions): ServerOutputFilter => {
  let shown: ChangeFilter = () => true
  let head: Buffer = Buffer.alloc(0)
  /** Bytes of the current message that are still to come. */
  let left = 0
  let passes = true

  const inspect = (type: number, body: Buffer): boolean => {
    if (type !== copyData) onMessage(type, body)
    else if (body[0] === walData) return shown(body.subarray(walDataBytes))
    return true
  }

  return {
    push(chunk) {
      let bytes = head.length === 0 ? chunk : Buffer.concat([head, chunk])
      head = Buffer.alloc(0)
      while (bytes.length > 0) {
        if (left > 0) {
          const part = bytes.subarray(0, left)
          left -= part.length
          bytes = bytes.subarray(part.length)
          if (passes) forward(part)
          continue
        }
        const length = bytes.length < 5 ? undefined : bytes.readUInt32BE(1)
        if (length !== undefined && (length < 4 || length > replicationMessageBytesMax))
          throw new AllwriteError('protocol', `invalid message length ${length} on a replication connection`)
        if (length === undefined || bytes.length < 5 + Math.min(length - 4, peekBytesMax)) {
          // Copy the remainder, so that a large chunk is not kept alive.
          head = Buffer.from(bytes)
          return
        }
        const peeked = Math.min(length - 4, peekBytesMax)
        passes = inspect(bytes[0] as number, bytes.subarray(5, 5 + peeked))
        left = 1 + length
      }
    },
    show(next) {
      shown = next
    },
    get midMessage() {
      return left > 0 && passes
    },
  }
}
