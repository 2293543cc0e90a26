/**
 * Messages of PostgreSQL protocol 3 after login: builders for complete frames, and parsers for the few messages that a
 * session must understand. Offsets include the frame's 5-byte header. Strings on the wire are bytes in the client's
 * encoding; `encoding` specifies how a JavaScript string maps to those bytes.
 *
 * Source: PostgreSQL manual, "Message Formats". For errors and notices see errors.ts; for login see login-messages.ts.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'

/**
 * How strings map to bytes: `utf8` for real text, or `latin1` (one character per byte) if the client uses another
 * encoding.
 */
export type TextEncoding = 'utf8' | 'latin1'

/** PostgreSQL's client-only encodings, in which a character's second byte may equal a backslash. */
export const clientOnlyEncodings: ReadonlySet<string> = new Set([
  'SJIS',
  'BIG5',
  'GBK',
  'UHC',
  'GB18030',
  'JOHAB',
  'SHIFT_JIS_2004',
])

/** Transaction status bytes of ReadyForQuery. */
export const Status = { idle: 0x49, open: 0x54, failed: 0x45 } as const

/** Builds a message from its type letter and body. */
export function frame(type: string, body: Buffer): Buffer {
  const whole = Buffer.allocUnsafe(5 + body.length)
  whole[0] = type.charCodeAt(0)
  whole.writeUInt32BE(body.length + 4, 1)
  body.copy(whole, 5)
  return whole
}

const none = Buffer.alloc(0)
const zero = Buffer.alloc(1)
const text = (value: string, encoding: TextEncoding = 'utf8'): Buffer => {
  if (value.includes('\0')) throw new AllwriteError('protocol', 'string contains a zero byte')
  return Buffer.concat([Buffer.from(value, encoding), zero])
}

// --- from the client ---

/**
 * Builds Allwrite's own message from a pool to an agent. It requires the requests that follow to see the journal at
 * least up to `position`.
 */
export const minPositionMessage = (position: number): Buffer => {
  const whole = Buffer.allocUnsafe(minPositionBytes)
  whole[0] = 'w'.charCodeAt(0)
  whole.writeUInt32BE(minPositionBytes - 1, 1)
  whole.writeUInt32BE(Math.floor(position / 2 ** 32), 5)
  whole.writeUInt32BE(position % 2 ** 32, 9)
  return whole
}
export const minPositionBytes = 13

export const query = (sql: string, encoding: TextEncoding = 'utf8'): Buffer => frame('Q', text(sql, encoding))

/**
 * Builds a Parse message.
 * @param types the end of the message: a u16 count and the parameter type OIDs
 */
export const parse = (
  name: string,
  sql: string,
  types: Buffer = Buffer.alloc(2),
  encoding: TextEncoding = 'utf8',
): Buffer => frame('P', Buffer.concat([text(name, encoding), text(sql, encoding), types]))

/** Builds a Bind with no parameters and results in text format. */
export const bindPlain = (portal: string, statement: string): Buffer =>
  frame('B', Buffer.concat([text(portal), text(statement), Buffer.alloc(6)]))

/**
 * Builds an Execute message.
 * @param rowsMax the maximum number of rows, or 0 for no limit
 */
export const execute = (portal: string, rowsMax = 0): Buffer => {
  const count = Buffer.alloc(4)
  count.writeUInt32BE(rowsMax, 0)
  return frame('E', Buffer.concat([text(portal), count]))
}

export const describe = (kind: 'S' | 'P', name: string, encoding: TextEncoding = 'utf8'): Buffer =>
  frame('D', Buffer.concat([Buffer.from(kind), text(name, encoding)]))
export const close = (kind: 'S' | 'P', name: string, encoding: TextEncoding = 'utf8'): Buffer =>
  frame('C', Buffer.concat([Buffer.from(kind), text(name, encoding)]))
export const sync = frame('S', none)
export const flush = frame('H', none)
export const terminate = frame('X', none)
export const copyDone = frame('c', none)
export const copyData = (bytes: Buffer): Buffer => frame('d', bytes)
export const copyFail = (why: string): Buffer => frame('f', text(why))

/** Builds a FunctionCall with text arguments and a text result. */
export const functionCall = (oid: number, args: readonly string[], encoding: TextEncoding = 'utf8'): Buffer => {
  const parts: Buffer[] = []
  const int = (value: number, size: 2 | 4): void => {
    const bytes = Buffer.alloc(size)
    bytes.writeUIntBE(value, 0, size)
    parts.push(bytes)
  }
  int(oid, 4)
  int(0, 2)
  int(args.length, 2)
  for (const arg of args) {
    const bytes = Buffer.from(arg, encoding)
    int(bytes.length, 4)
    parts.push(bytes)
  }
  int(0, 2)
  return frame('F', Buffer.concat(parts))
}

// --- from the backend ---

export const commandComplete = (tag: string): Buffer => frame('C', text(tag))
export const readyForQuery = (status: number): Buffer => frame('Z', Buffer.from([status]))
export const parseComplete = frame('1', none)
export const bindComplete = frame('2', none)
export const closeComplete = frame('3', none)
export const noData = frame('n', none)

/** A column of a result in text format. */
export interface ResultColumn {
  readonly name: string
  /** The OID of the column's type. */
  readonly type: number
  /** The size of the column's type in bytes, or -1 for a variable-length type. */
  readonly size: number
}

const countOf = (list: readonly unknown[]): Buffer => {
  const count = Buffer.alloc(2)
  count.writeUInt16BE(list.length, 0)
  return count
}

/** Builds a RowDescription for columns that do not belong to a table. */
export const rowDescription = (columns: readonly ResultColumn[]): Buffer => {
  const parts = [countOf(columns)]
  for (const { name, type, size } of columns) {
    const rest = Buffer.alloc(18)
    rest.writeUInt32BE(type, 6)
    rest.writeInt16BE(size, 10)
    rest.writeInt32BE(-1, 12)
    parts.push(text(name), rest)
  }
  return frame('T', Buffer.concat(parts))
}

/** Builds a DataRow in text format. */
export const dataRow = (values: readonly (string | null)[]): Buffer => {
  const parts = [countOf(values)]
  for (const value of values) {
    const bytes = value === null ? none : Buffer.from(value)
    const length = Buffer.alloc(4)
    length.writeInt32BE(value === null ? -1 : bytes.length, 0)
    parts.push(length, bytes)
  }
  return frame('D', Buffer.concat(parts))
}

/** Builds a DataRow with one text column. */
export const dataRowOfText = (value: string): Buffer => dataRow([value])

// --- reading ---

/** Returns the zero-terminated bytes at `offset`, and the offset after the terminator. */
function cString(whole: Buffer, offset: number): { readonly bytes: Buffer; readonly next: number } {
  const end = whole.indexOf(0, offset)
  if (end < 0) throw new AllwriteError('protocol', 'invalid string in message')
  return { bytes: whole.subarray(offset, end), next: end + 1 }
}

/** Returns the position in the {@link minPositionMessage} at the start of `bytes`. */
export const readMinPosition = (bytes: Buffer): number => {
  if (bytes.readUInt32BE(1) !== minPositionBytes - 1) throw new AllwriteError('protocol', 'invalid message format')
  return bytes.readUInt32BE(5) * 2 ** 32 + bytes.readUInt32BE(9)
}

/** Returns the SQL string of a Query message, as bytes. */
export const readQuery = (whole: Buffer): Buffer => {
  const { bytes, next } = cString(whole, 5)
  if (next !== whole.length) throw new AllwriteError('protocol', 'invalid message format')
  return bytes
}

/**
 * Returns the name, SQL string and type OIDs of a Parse message. The name is decoded as latin1, because names are only
 * compared.
 */
export const readParse = (whole: Buffer): { readonly name: string; readonly sql: Buffer; readonly types: Buffer } => {
  const name = cString(whole, 5)
  const sql = cString(whole, name.next)
  return { name: name.bytes.toString('latin1'), sql: sql.bytes, types: whole.subarray(sql.next) }
}

/** Returns the name at `offset`, decoded as latin1. Names are short, so a loop is faster than `indexOf`. */
function nameAt(whole: Buffer, offset: number): string {
  let end = offset
  while (end < whole.length && whole[end] !== 0) end++
  if (end >= whole.length) throw new AllwriteError('protocol', 'invalid string in message')
  return end === offset ? '' : whole.toString('latin1', offset, end)
}

export const readBind = (whole: Buffer): { readonly portal: string; readonly statement: string } => {
  const portal = nameAt(whole, 5)
  return { portal, statement: nameAt(whole, 6 + portal.length) }
}

/** Returns the parameters of a Bind, decoded as latin1, or undefined if the message is malformed. NULL is empty. */
export function readBindValues(whole: Buffer): string[] | undefined {
  try {
    // The names of the portal and the statement precede the format codes.
    let at = whole.indexOf(0, whole.indexOf(0, 5) + 1) + 1
    at += 2 + 2 * whole.readUInt16BE(at)
    const length = whole.readUInt16BE(at)
    at += 2
    return Array.from({ length }, () => {
      const start = at + 4
      at = start + Math.max(0, whole.readInt32BE(at))
      return whole.toString('latin1', start, at)
    })
  } catch {
    return undefined
  }
}

/** Returns the portal name of an Execute message. */
export const readExecute = (whole: Buffer): string => nameAt(whole, 5)

/** Returns the statement or portal that a Close or Describe message refers to. */
export const readTarget = (whole: Buffer): { readonly kind: 'S' | 'P'; readonly name: string } => {
  const kind = whole[5]
  if (kind !== 0x53 && kind !== 0x50) throw new AllwriteError('protocol', 'invalid CLOSE or DESCRIBE message subtype')
  return { kind: kind === 0x53 ? 'S' : 'P', name: nameAt(whole, 6) }
}

/** Returns the command tag of the CommandComplete message in `buffer[start, end)`. */
export const readTag = (buffer: Buffer, start: number, end: number): string =>
  buffer.toString('latin1', start + 5, end - 1)

/** Returns the value of a FunctionCallResponse as text, or null for NULL. */
export const readFunctionValue = (whole: Buffer): string | null => {
  const length = whole.readInt32BE(5)
  return length < 0 ? null : whole.toString('utf8', 9, 9 + length)
}

/** Returns the name and value of a ParameterStatus message. The value is decoded as latin1. */
export const readParameter = (whole: Buffer): readonly [name: string, value: string] => {
  const name = nameAt(whole, 5)
  return [name, cString(whole, 6 + name.length).bytes.toString('latin1')]
}
