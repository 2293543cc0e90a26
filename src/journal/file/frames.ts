/**
 * The frame format of the journal's socket protocol: u32 length of the rest, u8 kind, body, all big-endian. DESIGN.md
 * lists the bodies. This module strictly decodes both directions: malformed input throws {@link MalformedFrame}, which
 * closes the connection.
 *
 * @module
 */
import { AllwriteError, sqlStates } from '../../core/errors.ts'
import { incarnation as asIncarnation, nodeId as asNode, position as asPosition } from '../../core/ids.ts'
import type { ErrorCode } from '../../core/errors.ts'
import type { Incarnation, NodeId, Position } from '../../core/ids.ts'
import type { AppendId } from '../../core/writeset.ts'
import type { JournalTail } from '../contract.ts'
import { identityBytes } from './header.ts'
import { readU48, recordBytesMax, writeU48 } from './record.ts'

/** The protocol version. Client and server must use the same one. */
export const protocolVersion = 1

/** The first bytes of a hello frame, which distinguish a journal client from an unrelated one. */
const helloMagic = 0x4157_4a31

/** The maximum frame size in bytes, excluding the length field: one record plus room for the other fields. */
export const frameBytesMax = recordBytesMax + 64 * 1024

/** The wire value of each frame kind. */
const FrameKind = {
  hello: 1,
  append: 2,
  subscribe: 3,
  credit: 4,
  unsubscribe: 5,
  tail: 6,
  report: 7,
  origin: 8,
  confirm: 9,
  follow: 10,
  welcome: 65,
  appended: 66,
  refused: 67,
  entries: 68,
  tailIs: 69,
  ended: 70,
  originIs: 71,
  confirmed: 72,
} as const

/** A journal position that a store has copied, with the point in the etcd log from which copying continues. */
export interface CopyCheckpoint {
  readonly position: number
  /** The log version and the etcd revision at that position (etcd/log.ts). */
  readonly version: number
  readonly revision: number
}

/** The starting point for a new copy of a store. */
export interface Origin {
  /** The source store has every entry up to this point. */
  readonly place: CopyCheckpoint
  /**
   * A segment header that is followed by at least two certification windows of entries, or by all stored entries if
   * there are fewer.
   */
  readonly header: Buffer
}

/** A message from the client. */
export type Request =
  | { readonly kind: 'hello'; readonly version: number }
  | { readonly kind: 'append'; readonly request: number; readonly id: AppendId; readonly payload: Buffer }
  | {
      readonly kind: 'subscribe'
      readonly stream: number
      readonly from: number
      readonly to: number
      readonly credit: number
    }
  | { readonly kind: 'credit'; readonly stream: number; readonly credit: number }
  | { readonly kind: 'unsubscribe'; readonly stream: number }
  | { readonly kind: 'tail'; readonly request: number }
  | { readonly kind: 'report'; readonly node: NodeId; readonly safe: Position }
  | { readonly kind: 'origin'; readonly request: number }
  | { readonly kind: 'confirm'; readonly request: number }
  | { readonly kind: 'follow' }

/** A message from the server. `entries` contains whole records in their on-disk format. */
export type Reply =
  | { readonly kind: 'welcome'; readonly version: number; readonly identity: Buffer; readonly last: number }
  | { readonly kind: 'appended'; readonly request: number; readonly position: Position }
  | { readonly kind: 'refused'; readonly request: number; readonly error: AllwriteError }
  | { readonly kind: 'entries'; readonly stream: number; readonly first: number; readonly records: Buffer }
  | { readonly kind: 'tailIs'; readonly request: number; readonly tail: JournalTail }
  | { readonly kind: 'ended'; readonly stream: number }
  | { readonly kind: 'confirmed'; readonly request: number; readonly position: number }
  | ({ readonly kind: 'originIs'; readonly request: number } & Origin)

/** Thrown for bytes that are not a valid frame of this protocol. */
export class MalformedFrame extends Error {}

/** Splits a byte stream into frames (kind byte and body). A frame that arrives within one chunk is not copied. */
export class FrameReader {
  readonly #chunks: Buffer[] = []
  #buffered = 0

  /** Returns the frames that `chunk` completes. @throws MalformedFrame */
  push(chunk: Buffer): Buffer[] {
    const frames: Buffer[] = []
    let bytes = chunk
    if (this.#buffered > 0) {
      this.#chunks.push(chunk)
      this.#buffered += chunk.length
      // Concatenate only when the frame is complete. Doing so for every chunk would take quadratic time.
      if (this.#buffered < this.#needed()) return frames
      bytes = Buffer.concat(this.#chunks)
      this.#chunks.length = 0
      this.#buffered = 0
    }
    let at = 0
    while (bytes.length - at >= 4) {
      const end = at + 4 + checkedLength(bytes.readUInt32BE(at))
      if (end > bytes.length) break
      frames.push(bytes.subarray(at + 4, end))
      at = end
    }
    if (at < bytes.length) {
      this.#chunks.push(bytes.subarray(at))
      this.#buffered = bytes.length - at
    }
    return frames
  }

  #needed(): number {
    let first = this.#chunks[0]!
    if (first.length < 4) {
      if (this.#buffered < 4) return 4
      first = Buffer.concat(this.#chunks)
      this.#chunks.splice(0, this.#chunks.length, first)
    }
    return 4 + checkedLength(first.readUInt32BE(0))
  }
}

const checkedLength = (length: number): number => {
  if (length < 1 || length > frameBytesMax) throw new MalformedFrame(`a frame of ${length} bytes`)
  return length
}

/**
 * Allocates a frame with `length` body bytes. Its length field also counts `more` bytes that follow in another buffer.
 */
const frame = (kind: number, length: number, more = 0): Buffer => {
  const bytes = Buffer.allocUnsafe(5 + length)
  bytes.writeUInt32BE(1 + length + more, 0)
  bytes[4] = kind
  return bytes
}

export const helloFrame = (): Buffer => {
  const bytes = frame(FrameKind.hello, 6)
  bytes.writeUInt32BE(helloMagic, 5)
  bytes.writeUInt16BE(protocolVersion, 9)
  return bytes
}

/** Encodes an append frame without its payload, which the caller sends next. */
export const appendHead = (request: number, id: AppendId, payloadBytes: number): Buffer => {
  const bytes = frame(FrameKind.append, 16, payloadBytes)
  bytes.writeUInt32BE(request, 5)
  bytes.writeUInt16BE(id.node, 9)
  bytes.writeUInt32BE(id.incarnation, 11)
  writeU48(bytes, id.number, 15)
  return bytes
}

/**
 * Encodes a subscription. If `to` is 0, the stream never ends. `credit` is the number of bytes the server may send
 * before it needs more credit.
 */
export const subscribeFrame = (stream: number, from: number, to: number, credit: number): Buffer => {
  const bytes = frame(FrameKind.subscribe, 20)
  bytes.writeUInt32BE(stream, 5)
  writeU48(bytes, from, 9)
  writeU48(bytes, to, 15)
  bytes.writeUInt32BE(credit, 21)
  return bytes
}

export const creditFrame = (stream: number, credit: number): Buffer => {
  const bytes = frame(FrameKind.credit, 8)
  bytes.writeUInt32BE(stream, 5)
  bytes.writeUInt32BE(credit, 9)
  return bytes
}

const numberFrame = (kind: number, value: number): Buffer => {
  const bytes = frame(kind, 4)
  bytes.writeUInt32BE(value, 5)
  return bytes
}

export const unsubscribeFrame = (stream: number): Buffer => numberFrame(FrameKind.unsubscribe, stream)
export const tailFrame = (request: number): Buffer => numberFrame(FrameKind.tail, request)
export const originFrame = (request: number): Buffer => numberFrame(FrameKind.origin, request)
export const confirmFrame = (request: number): Buffer => numberFrame(FrameKind.confirm, request)
export const followFrame = (): Buffer => frame(FrameKind.follow, 0)
export const endedFrame = (stream: number): Buffer => numberFrame(FrameKind.ended, stream)

export const reportFrame = (node: NodeId, safe: Position): Buffer => {
  const bytes = frame(FrameKind.report, 8)
  bytes.writeUInt16BE(node, 5)
  writeU48(bytes, safe, 7)
  return bytes
}

export const welcomeFrame = (identity: Buffer, last: number): Buffer => {
  const bytes = frame(FrameKind.welcome, 8 + identityBytes)
  bytes.writeUInt16BE(protocolVersion, 5)
  identity.copy(bytes, 7)
  writeU48(bytes, last, 7 + identityBytes)
  return bytes
}

const positionFrame = (kind: number, request: number, position: number): Buffer => {
  const bytes = frame(kind, 10)
  bytes.writeUInt32BE(request, 5)
  writeU48(bytes, position, 9)
  return bytes
}

export const appendedFrame = (request: number, position: Position): Buffer =>
  positionFrame(FrameKind.appended, request, position)
export const confirmedFrame = (request: number, position: number): Buffer =>
  positionFrame(FrameKind.confirmed, request, position)

/**
 * Encodes the start of an entries frame. The caller then sends `recordBytes` bytes of whole records, starting at
 * position `first`.
 */
export const entriesHead = (stream: number, first: number, recordBytes: number): Buffer => {
  const bytes = frame(FrameKind.entries, 10, recordBytes)
  bytes.writeUInt32BE(stream, 5)
  writeU48(bytes, first, 9)
  return bytes
}

/** Encodes an error reply. `request` is the id of the rejected request or stream; 0 rejects the connection. */
export const refusedFrame = (request: number, error: AllwriteError): Buffer => {
  const { code, message, detail, hint } = error
  const text = Buffer.from(JSON.stringify({ code, message, detail, hint }))
  const bytes = frame(FrameKind.refused, 4, text.length)
  bytes.writeUInt32BE(request, 5)
  return Buffer.concat([bytes, text])
}

export const tailIsFrame = (request: number, tail: JournalTail): Buffer => {
  const bytes = frame(FrameKind.tailIs, 16 + 12 * tail.nodes.size)
  bytes.writeUInt32BE(request, 5)
  writeU48(bytes, tail.first, 9)
  writeU48(bytes, tail.last, 15)
  let at = 21
  for (const [node, { incarnation, number }] of tail.nodes) {
    bytes.writeUInt16BE(node, at)
    bytes.writeUInt32BE(incarnation, at + 2)
    writeU48(bytes, number, at + 6)
    at += 12
  }
  return bytes
}

export const originIsFrame = (request: number, { place, header }: Origin): Buffer => {
  const bytes = frame(FrameKind.originIs, 22, header.length)
  bytes.writeUInt32BE(request, 5)
  writeU48(bytes, place.position, 9)
  writeU48(bytes, place.version, 15)
  writeU48(bytes, place.revision, 21)
  return Buffer.concat([bytes, header])
}

const need = (bytes: Buffer, length: number, exact = true): void => {
  if (exact ? bytes.length !== 1 + length : bytes.length < 1 + length) {
    throw new MalformedFrame(`a frame of kind ${bytes[0]} with ${bytes.length} bytes`)
  }
}

/** Wraps a decoder so that an out-of-range id is also reported as a malformed frame. */
const strictly =
  <T>(decode: (bytes: Buffer) => T) =>
  (bytes: Buffer): T => {
    try {
      return decode(bytes)
    } catch (error) {
      throw error instanceof RangeError ? new MalformedFrame(error.message, { cause: error }) : error
    }
  }

/** Decodes a frame sent by a client. @throws MalformedFrame */
export const decodeRequest = strictly((bytes: Buffer): Request => {
  switch (bytes[0] ?? 0) {
    case FrameKind.hello:
      need(bytes, 6)
      if (bytes.readUInt32BE(1) !== helloMagic) throw new MalformedFrame('not a journal client')
      return { kind: 'hello', version: bytes.readUInt16BE(5) }
    case FrameKind.append: {
      need(bytes, 16, false)
      const node = asNode(bytes.readUInt16BE(5))
      const incarnation = asIncarnation(bytes.readUInt32BE(7))
      const id = { node, incarnation, number: readU48(bytes, 11) }
      return { kind: 'append', request: bytes.readUInt32BE(1), id, payload: bytes.subarray(17) }
    }
    case FrameKind.subscribe: {
      need(bytes, 20)
      const [from, to] = [readU48(bytes, 5), readU48(bytes, 11)]
      if (from === 0 || (to !== 0 && to < from)) throw new MalformedFrame('a subscription without positions')
      return { kind: 'subscribe', stream: bytes.readUInt32BE(1), from, to, credit: bytes.readUInt32BE(17) }
    }
    case FrameKind.credit:
      need(bytes, 8)
      return { kind: 'credit', stream: bytes.readUInt32BE(1), credit: bytes.readUInt32BE(5) }
    case FrameKind.unsubscribe:
      need(bytes, 4)
      return { kind: 'unsubscribe', stream: bytes.readUInt32BE(1) }
    case FrameKind.tail:
      need(bytes, 4)
      return { kind: 'tail', request: bytes.readUInt32BE(1) }
    case FrameKind.report:
      need(bytes, 8)
      return { kind: 'report', node: asNode(bytes.readUInt16BE(1)), safe: asPosition(readU48(bytes, 3)) }
    case FrameKind.confirm:
      need(bytes, 4)
      return { kind: 'confirm', request: bytes.readUInt32BE(1) }
    case FrameKind.follow:
      need(bytes, 0)
      return { kind: 'follow' }
    case FrameKind.origin:
      need(bytes, 4)
      return { kind: 'origin', request: bytes.readUInt32BE(1) }
    default:
      throw new MalformedFrame(`a frame of unknown kind ${bytes[0]}`)
  }
})

/** Decodes a frame sent by the server. @throws MalformedFrame */
export const decodeReply = strictly((bytes: Buffer): Reply => {
  switch (bytes[0] ?? 0) {
    case FrameKind.welcome: {
      need(bytes, 8 + identityBytes)
      const identity = Buffer.from(bytes.subarray(3, 3 + identityBytes))
      return { kind: 'welcome', version: bytes.readUInt16BE(1), identity, last: readU48(bytes, 3 + identityBytes) }
    }
    case FrameKind.appended:
      need(bytes, 10)
      return { kind: 'appended', request: bytes.readUInt32BE(1), position: asPosition(readU48(bytes, 5)) }
    case FrameKind.confirmed:
      need(bytes, 10)
      return { kind: 'confirmed', request: bytes.readUInt32BE(1), position: readU48(bytes, 5) }
    case FrameKind.refused:
      need(bytes, 4, false)
      return { kind: 'refused', request: bytes.readUInt32BE(1), error: decodeError(bytes.subarray(5)) }
    case FrameKind.entries:
      need(bytes, 10, false)
      return { kind: 'entries', stream: bytes.readUInt32BE(1), first: readU48(bytes, 5), records: bytes.subarray(11) }
    case FrameKind.tailIs: {
      need(bytes, 16, false)
      if ((bytes.length - 17) % 12 !== 0) throw new MalformedFrame('a tail frame with a truncated node entry')
      const nodes = new Map<NodeId, { incarnation: Incarnation; number: number }>()
      for (let at = 17; at < bytes.length; at += 12) {
        const incarnation = asIncarnation(bytes.readUInt32BE(at + 2))
        nodes.set(asNode(bytes.readUInt16BE(at)), { incarnation, number: readU48(bytes, at + 6) })
      }
      const tail = { first: asPosition(readU48(bytes, 5)), last: asPosition(readU48(bytes, 11)), nodes }
      return { kind: 'tailIs', request: bytes.readUInt32BE(1), tail }
    }
    case FrameKind.ended:
      need(bytes, 4)
      return { kind: 'ended', stream: bytes.readUInt32BE(1) }
    case FrameKind.originIs: {
      need(bytes, 22, false)
      const place = { position: readU48(bytes, 5), version: readU48(bytes, 11), revision: readU48(bytes, 17) }
      return { kind: 'originIs', request: bytes.readUInt32BE(1), place, header: bytes.subarray(23) }
    }
    default:
      throw new MalformedFrame(`a frame of unknown kind ${bytes[0]}`)
  }
})

const decodeError = (bytes: Buffer): AllwriteError => {
  let value: unknown
  try {
    value = JSON.parse(bytes.toString())
  } catch (error) {
    throw new MalformedFrame('an error reply that is not valid JSON', { cause: error })
  }
  const fields: Record<string, unknown> = typeof value === 'object' && value !== null ? { ...value } : {}
  const { code, message, detail, hint } = fields
  if (typeof code !== 'string' || !isErrorCode(code) || typeof message !== 'string') {
    throw new MalformedFrame('an error reply without a code or message')
  }
  return new AllwriteError(code, message, {
    ...(typeof detail === 'string' ? { detail } : {}),
    ...(typeof hint === 'string' ? { hint } : {}),
  })
}

const isErrorCode = (code: string): code is ErrorCode => Object.hasOwn(sqlStates, code)
