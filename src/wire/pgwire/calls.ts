/**
 * Recognizes a *call* in a client's bytes without splitting them into frames. A call is how drivers run a prepared
 * statement: Bind, an optional Describe, and Execute, all on the unnamed portal.
 *
 * The functions accept any bytes. If a message is incomplete or has another form, they report no match, and the caller
 * leaves the bytes to the frame scanner.
 *
 * @module
 */
import { typeByte } from './frames.ts'

const [bind, describe, execute, sync, portal] = ['B', 'D', 'E', 'S', 'P'].map(typeByte)
const [headBytes, describeBytes, executeBytes] = [5, 7, 10]

/** Returns the offset after the message at `at` if it has this type and is complete. Otherwise returns 0. */
export function messageEnd(bytes: Buffer, at: number, type: number | undefined): number {
  if (bytes[at] !== type || at + headBytes > bytes.length) return 0
  const end = at + 1 + bytes.readUInt32BE(at + 1)
  return end >= at + headBytes && end <= bytes.length ? end : 0
}

/** Returns the offset after the Execute of the call at `at`, or 0 if no call begins there. */
export function callEnd(bytes: Buffer, at: number): number {
  let next = messageEnd(bytes, at, bind)
  if (next === 0 || nameEnd(bytes, at) >= next || bytes[at + headBytes] !== 0) return 0
  if (bytes[next] === describe) {
    const isUnnamedPortal = bytes[next + headBytes] === portal && bytes[next + headBytes + 1] === 0
    if (messageEnd(bytes, next, describe) !== next + describeBytes || !isUnnamedPortal) return 0
    next += describeBytes
  }
  const end = next + executeBytes
  return messageEnd(bytes, next, execute) === end && bytes[next + headBytes] === 0 ? end : 0
}

/** Returns true if the bytes from `at` on are exactly one Sync. */
export const isFinalSync = (bytes: Buffer, at: number): boolean =>
  at + headBytes === bytes.length && messageEnd(bytes, at, sync) === bytes.length

/** Returns the name of the statement that the call at `at` runs, decoded as latin1. */
export const calledName = (bytes: Buffer, at: number): string =>
  bytes.toString('latin1', at + headBytes + 1, nameEnd(bytes, at))

/** Returns true if the call at `at` includes a Describe. */
export const describesPortal = (bytes: Buffer, at: number): boolean => bytes[messageEnd(bytes, at, bind)] === describe

/**
 * Returns true if the Bind at `at`, which is on the unnamed portal, is certain to be valid for a statement without
 * parameters and columns.
 */
export function bindsNothing(bytes: Buffer, at: number): boolean {
  const tail = bytes.toString('hex', nameEnd(bytes, at) + 1, messageEnd(bytes, at, bind))
  // At most one parameter format, no parameter, and at most one result format.
  return /^(?:0000|0001000[01])0000(?:0000|0001000[01])$/.test(tail)
}

/** Returns the offset of the zero byte after the statement name of a Bind on the unnamed portal. */
function nameEnd(bytes: Buffer, at: number): number {
  let end = at + headBytes + 1
  while (end < bytes.length && bytes[end] !== 0) end++
  return end
}
