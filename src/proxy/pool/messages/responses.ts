/**
 * Helpers for the backend messages that a pool connection needs to understand.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { createHash } from 'node:crypto'
import type { ErrorFields } from '../../../wire/pgwire/errors.ts'
import { backendCollectedMax, backendRules, backendType, type FrameRules } from '../../../wire/pgwire/frames.ts'

/** The description of a statement, in a form that is the same on every node. */
export interface Description {
  /** A digest of the parameters and columns. */
  readonly digest: string
  /** The count and the OIDs of the parameter types, as in a Parse message. A user-defined type is zero. */
  readonly parameters: Buffer
  readonly hasRows: boolean
}

/** The result of an internal exchange that the client does not see. */
export interface InternalResponse {
  error: ErrorFields | undefined
  errorFrame: Buffer | undefined
  /** Columns in text format. */
  readonly rows: (string | null)[][]
  /** The response to a Describe. */
  description: Description | undefined
  /** The status from ReadyForQuery, if the exchange had one. */
  status: number
}

export const emptyResponse = (): InternalResponse => ({
  error: undefined,
  errorFrame: undefined,
  rows: [],
  description: undefined,
  status: 0,
})

/** The backend framing rules, except that descriptions are buffered whole so that they can be compared. */
export const responseFrameRules: FrameRules = {
  lengthMax: backendRules.lengthMax.slice(),
  streamed: backendRules.streamed.slice(),
}
for (const kind of [backendType.description, backendType.parameters]) {
  responseFrameRules.lengthMax[kind] = backendCollectedMax
  responseFrameRules.streamed[kind] = 0
}

/** OIDs below this value (FirstNormalObjectId) are the same on every node. */
const ownOids = 16_384
/**
 * The size of the fields after a column's name, in bytes: table OID, column number, type OID, type length, type
 * modifier and format.
 */
const columnBytes = 18

/**
 * Calls `take` for each column of the RowDescription at `start`, with the offset of the fields after the column name.
 */
export function forEachColumn(buffer: Buffer, start: number, take: (at: number) => void): void {
  const end = start + 1 + buffer.readUInt32BE(start + 1)
  let at = start + 7
  for (let left = buffer.readUInt16BE(start + 5); left > 0; left--) {
    at = buffer.indexOf(0, at) + 1
    if (at === 0 || at + columnBytes > end) break
    take(at)
    at += columnBytes
  }
}

/**
 * Zeroes the OIDs of tables and user-defined types in the RowDescription at `start`, because they differ between nodes.
 */
export function maskDescription(buffer: Buffer, start: number): void {
  forEachColumn(buffer, start, (at) => {
    buffer.writeUInt32BE(0, at)
    if (buffer.readUInt32BE(at + 6) >= ownOids) buffer.writeUInt32BE(0, at + 6)
  })
}

/** Returns a copy of a RowDescription without node-specific OIDs. */
export function comparableDescription(frame: Buffer): Buffer {
  const copy = Buffer.from(frame)
  maskDescription(copy, 0)
  return copy
}

/** Returns a copy of a ParameterDescription without node-specific OIDs. */
function comparableParameters(frame: Buffer): Buffer {
  const copy = Buffer.from(frame)
  for (let at = 7; at + 4 <= copy.length; at += 4) if (copy.readUInt32BE(at) >= ownOids) copy.writeUInt32BE(0, at)
  return copy
}

/** @param result a RowDescription or NoData */
export function descriptionOf(parameterDescription: Buffer, result: Buffer): Description {
  const parameters = comparableParameters(parameterDescription).subarray(5)
  const hash = createHash('sha256').update(parameters)
  if (result[0] === backendType.description) {
    const columns = comparableDescription(result)
    // PostgreSQL does not compare the column numbers either.
    forEachColumn(columns, 0, (at) => columns.writeUInt16BE(0, at + 4))
    hash.update(columns)
  }
  return { digest: hash.digest('base64'), parameters, hasRows: result[0] === backendType.description }
}

/** A statement name that is never prepared. */
export const unusedStatementName = 'allwrite.none'

/** Builds a Parse message from a statement name and the original bytes that follow the name. */
export function buildParseMessage(name: string, body: Buffer): Buffer {
  const head = Buffer.from(`P\0\0\0\0${name}\0`, 'latin1')
  head.writeUInt32BE(head.length - 1 + body.length, 1)
  return Buffer.concat([head, body])
}

/** Returns the raw values in a DataRow's body. */
export function valuesOf(body: Buffer): (Buffer | null)[] {
  const values: (Buffer | null)[] = []
  for (let offset = 2; offset < body.length;) {
    const length = body.readInt32BE(offset)
    values.push(length < 0 ? null : body.subarray(offset + 4, offset + 4 + length))
    offset += 4 + Math.max(length, 0)
  }
  return values
}

/** Returns the values in the body of a text-format DataRow as strings. */
export const columnsOf = (body: Buffer): (string | null)[] => valuesOf(body).map((value) => value?.toString() ?? null)

export interface Frame {
  readonly type: number
  readonly start: number
  readonly end: number
}

/** Splits a response into its messages. */
export function framesOf(answer: Buffer): Frame[] {
  const frames: Frame[] = []
  for (let start = 0, end = 0; start < answer.length; start = end) {
    end = start + 1 + answer.readUInt32BE(start + 1)
    frames.push({ type: answer[start] ?? 0, start, end })
  }
  return frames
}

/** Converts the error of a new connection's own statement. A conflict or a node shutdown is reported as `unavailable`, because a retry may succeed. */
export const firstStatementError = ({ sqlState, message }: ErrorFields): AllwriteError =>
  new AllwriteError(/^(?:40|57P0)/.test(sqlState) ? 'unavailable' : 'postgres', message, { sqlState })
