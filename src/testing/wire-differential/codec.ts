/**
 * Encodes the messages of a script, and describes backend messages as _events_: lines of text that start with the
 * message's type. Pure.
 *
 * @module
 */
import { createHash } from 'node:crypto'
import { frame } from '../../wire/pgwire/messages.ts'
import type { Message, Value } from './script.ts'

/** In each single-byte encoding, the LATIN1 codes of é and è are letters too. In EUC_JP, they are after the byte A4. */
export const encodings = ['LATIN1', 'WIN1251', 'EUC_JP']

export const encodeText = (text: string, encoding: string): Buffer =>
  encoding === 'UTF8'
    ? Buffer.from(text)
    : Buffer.from(encoding === 'EUC_JP' ? text.replaceAll(/[éè]/g, '\u00A4$&') : text, 'latin1')

const integer = (value: number, size: 2 | 4): Buffer => {
  const bytes = Buffer.alloc(size)
  bytes.writeUIntBE(value, 0, size)
  return bytes
}

export const encodeMessage = (message: Message, bytesOf: (text: string) => Buffer): Buffer => {
  const build = (...parts: (string | Buffer)[]): Buffer =>
    frame(message[0], Buffer.concat(parts.map((part) => (typeof part === 'string' ? bytesOf(`${part}\0`) : part))))
  const list = (values: readonly Value[]): Buffer[] => [
    integer(0, 2),
    integer(values.length, 2),
    ...values.map((value) => bytesOf(String(value))).flatMap((bytes) => [integer(bytes.length, 4), bytes]),
  ]
  switch (message[0]) {
    case 'Q':
      return build(message[1].join('; '))
    case 'P':
      return build(message[1], message[2], integer(0, 2))
    case 'B':
      return build(message[1], message[2], ...list(message[3]), integer(1, 2), integer(message[4] ? 1 : 0, 2))
    case 'D':
    case 'C':
      return build(message[1] + message[2])
    case 'E':
      return build(message[1], integer(message[2], 4))
    case 'F':
      return build(integer(message[1], 4), ...list(message[2]), integer(0, 2))
    case 'H':
    case 'S':
      break
  }
  return build()
}

/** Returns each column's name, type and format. The OID of its table differs between servers. */
const columnsOf = (body: Buffer): string => {
  const columns: string[] = []
  for (let at = 2; at < body.length;) {
    const end = body.indexOf(0, at)
    columns.push(`${body.toString('latin1', at, end)}/${body.readUInt32BE(end + 7)}/${body.readUInt16BE(end + 17)}`)
    at = end + 19
  }
  return columns.join(',')
}

const valueBytesMax = 400

const valuesOf = (body: Buffer): string => {
  const values: string[] = []
  for (let at = 0; at < body.length;) {
    const length = body.readInt32BE(at)
    const bytes = body.subarray(at + 4, at + 4 + Math.max(length, 0))
    if (length > valueBytesMax) values.push(createHash('sha256').update(bytes).digest('base64'))
    else values.push(length < 0 ? 'NULL' : bytes.toString('latin1'))
    at += 4 + bytes.length
  }
  return values.join('|')
}

/** Returns the zero-terminated strings of a message, with one character for each byte. */
export const stringsOf = (body: Buffer): string[] => body.toString('latin1').split('\0')

/** The text of an error or notice follows ` # `. */
export const eventOf = (type: string, body: Buffer): string => {
  if (type === 'E' || type === 'N') {
    const fields = new Map(stringsOf(body).map((field) => [field[0], field.slice(1)]))
    const position = fields.has('P') ? ` at ${fields.get('P')}` : ''
    const detail = fields.has('D') ? ` DETAIL: ${fields.get('D')}` : ''
    return `${type} ${fields.get('C')}${fields.get('V') === 'FATAL' ? ' FATAL' : ''} # ${fields.get('M')}${position}${detail}`
  }
  if (type === 'T') return `T ${columnsOf(body)}`
  if (type === 'D') return `D ${valuesOf(body.subarray(2))}`
  if (type === 'V') return `V ${valuesOf(body)}`
  return `${type} ${'Cd'.includes(type) ? stringsOf(body)[0] : body.toString('hex')}`.trimEnd()
}

/** The event of a response that did not arrive in time. */
export const hang = 'hang'
/** The event of a connection that ended without an error message. */
export const disconnected = 'disconnected'

export const isError = (event: string): boolean => event.startsWith('E ')
export const isFatal = (event: string): boolean => /^E \w+ FATAL/.test(event)
export const isCompletion = (event: string): boolean => event.startsWith('C ')
