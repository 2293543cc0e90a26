/**
 * Converts rows to the bytes that COPY TO would write (PostgreSQL manual, COPY, "File Formats"). For the text and CSV
 * formats, a row arrives as a record literal in the export's encoding. For the binary format, it arrives as the result of
 * `record_send()`.
 *
 * The backend cannot run COPY itself: COPY TO a file needs a superuser, who must not run the caller's query.
 *
 * @module
 */
import type { ExportFormat } from '../copy-options.ts'
import { callError } from '../errors.ts'

/** The result of `allwrite.aws_export_layout()`. The base64 fields are in the export's encoding. */
export interface ExportLayout {
  readonly encoding: string
  readonly nullBase64: string
  readonly columns: readonly { readonly name: string; readonly base64: string }[]
}

const byteOf = (text: string): number => text.charCodeAt(0)
const [backslash, comma, doubleQuote, newline] = [0x5c, 0x2c, 0x22, 0x0a]
const controlEscapes = { '\b': 'b', '\f': 'f', '\n': 'n', '\r': 'r', '\t': 't', '\v': 'v' }
/** The signature, the flags and the length of the header extension. */
const binaryHeader = Buffer.from('PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0', 'latin1')
const binaryTrailer = Buffer.from([0xff, 0xff])
/** Older versions of COPY FROM take this line for the end of the data, so CSV quotes it. */
const endMarker = Buffer.from('\\.')

/** Marks the bytes that start a two-byte sequence whose second byte may look like an ASCII character. */
function leadBytesOf(encoding: string): Uint8Array {
  const isLead = new Uint8Array(256)
  if (/^(?:SJIS|SHIFT_JIS_2004|BIG5|GBK|UHC|GB18030|JOHAB)$/.test(encoding)) isLead.fill(1, 0x80)
  // Half-width katakana have one byte.
  if (encoding.includes('JIS')) isLead.fill(0, 0xa1, 0xe0)
  return isLead
}

export class RowFormatter {
  /** The number of bytes that `take` would return. */
  length = 0
  #output = Buffer.allocUnsafeSlow(0)
  /** The current field without the quoting of the record literal. */
  #field = Buffer.allocUnsafeSlow(0)
  readonly #format: ExportFormat
  readonly #names: readonly Buffer[]
  readonly #null: Buffer
  readonly #isForced: readonly boolean[]
  readonly #isLead: Uint8Array
  /** In the text format, the byte to write after a backslash. In CSV, non-zero if the byte requires quotes. */
  readonly #special = new Uint8Array(256)

  /** @throws AllwriteError if FORCE_QUOTE names a column that the query does not have */
  constructor(format: ExportFormat, { columns, encoding, nullBase64 }: ExportLayout) {
    const { forceQuote, delimiter, quote } = format
    this.#format = format
    this.#names = columns.map(({ base64 }) => Buffer.from(base64, 'base64'))
    this.#null = Buffer.from(nullBase64, 'base64')
    this.#isLead = leadBytesOf(encoding)
    const names = columns.map(({ name }) => name)
    const missing = forceQuote === 'all' ? undefined : forceQuote.find((name) => !names.includes(name))
    if (missing !== undefined) throw callError('42703', `column "${missing}" does not exist`)
    this.#isForced = names.map(
      (name, index) => forceQuote === 'all' || (forceQuote.includes(name) && names.indexOf(name) === index),
    )
    const special = format.format === 'csv' ? [delimiter, quote, '\n', '\r'] : [delimiter, '\\']
    for (const character of special) this.#special[byteOf(character)] = byteOf(character)
    if (format.format === 'text')
      for (const [character, letter] of Object.entries(controlEscapes))
        this.#special[byteOf(character)] = byteOf(letter)
  }

  /** Returns the formatted bytes. They are valid until the next call that adds any. */
  take(): Buffer {
    const taken = this.#output.subarray(0, this.length)
    this.length = 0
    return taken
  }

  addHeader(): void {
    if (this.#format.format === 'binary') this.#addBytes(binaryHeader)
    else if (this.#format.header) {
      for (const [index, name] of this.#names.entries()) {
        if (index > 0) this.#addByte(byteOf(this.#format.delimiter))
        this.#addField(name, name.length, false)
      }
      this.#addByte(newline)
    }
  }

  addTrailer(): void {
    if (this.#format.format === 'binary') this.#addBytes(binaryTrailer)
  }

  addRow(data: Buffer, start: number, end: number): void {
    if (this.#format.format === 'binary') this.#addBinaryRow(data, start, end)
    else this.#addTextRow(data, start + 1, end - 1)
  }

  /** `record_send()` writes a 32-bit column count, and a type OID before each column's length and data. */
  #addBinaryRow(data: Buffer, start: number, end: number): void {
    this.#reserve(end - start)
    this.length = this.#output.writeInt16BE(data.readInt32BE(start), this.length)
    for (let at = start + 4; at < end;) {
      const next = at + 8 + Math.max(data.readInt32BE(at + 4), 0)
      this.length += data.copy(this.#output, this.length, at + 4, next)
      at = next
    }
  }

  /** In a record literal, NULL is an empty field. Inside double quotes, each quote and backslash is doubled. */
  #addTextRow(data: Buffer, start: number, end: number): void {
    if (this.#field.length < end - start) this.#field = Buffer.allocUnsafeSlow(2 * (end - start))
    const [field, isLead, delimiter] = [this.#field, this.#isLead, byteOf(this.#format.delimiter)]
    for (let column = 0, at = start; column < this.#names.length; column++, at++) {
      if (column > 0) this.#addByte(delimiter)
      if (at >= end || data[at] === comma) {
        this.#addBytes(this.#null)
        continue
      }
      const isQuoted = data[at] === doubleQuote
      let length = 0
      for (at += isQuoted ? 1 : 0; at < end;) {
        const byte = data[at]!
        if (byte === comma && !isQuoted) break
        at++
        if (byte === doubleQuote || byte === backslash) {
          if (data[at] !== byte) break
          at++
        }
        field[length++] = byte
        if (isLead[byte] === 1) field[length++] = data[at++]!
      }
      this.#addField(field, length, this.#isForced[column] === true)
    }
    this.#addByte(newline)
  }

  #addField(field: Buffer, length: number, isForced: boolean): void {
    this.#reserve(2 * length + 2)
    if (this.#format.format === 'csv') this.#addCsvField(field, length, isForced || this.#needsQuotes(field, length))
    else this.#addEscapedField(field, length)
  }

  #addEscapedField(field: Buffer, length: number): void {
    const [output, special, isLead] = [this.#output, this.#special, this.#isLead]
    let to = this.length
    for (let at = 0; at < length; at++) {
      const byte = field[at]!
      const escaped = special[byte]!
      if (escaped !== 0) output[to++] = backslash
      output[to++] = escaped === 0 ? byte : escaped
      if (isLead[byte] === 1) output[to++] = field[++at]!
    }
    this.length = to
  }

  #needsQuotes(field: Buffer, length: number): boolean {
    const equals = (other: Buffer): boolean => other.length === length && other.compare(field, 0, length) === 0
    if (equals(this.#null) || (this.#names.length === 1 && equals(endMarker))) return true
    const [special, isLead] = [this.#special, this.#isLead]
    for (let at = 0; at < length; at += 1 + isLead[field[at]!]!) if (special[field[at]!] !== 0) return true
    return false
  }

  #addCsvField(field: Buffer, length: number, isQuoted: boolean): void {
    const [output, isLead] = [this.#output, this.#isLead]
    const [quote, escape] = [byteOf(this.#format.quote), byteOf(this.#format.escape)]
    let to = this.length
    if (isQuoted) output[to++] = quote
    for (let at = 0; at < length; at++) {
      const byte = field[at]!
      if (isQuoted && (byte === quote || byte === escape)) output[to++] = escape
      output[to++] = byte
      if (isLead[byte] === 1) output[to++] = field[++at]!
    }
    if (isQuoted) output[to++] = quote
    this.length = to
  }

  #addByte(byte: number): void {
    this.#reserve(1)
    this.#output[this.length++] = byte
  }

  #addBytes(bytes: Buffer): void {
    this.#reserve(bytes.length)
    this.length += bytes.copy(this.#output, this.length)
  }

  #reserve(bytes: number): void {
    if (this.length + bytes <= this.#output.length) return
    const larger = Buffer.allocUnsafeSlow(Math.max(this.length + bytes, 2 * this.#output.length))
    this.#output.copy(larger, 0, 0, this.length)
    this.#output = larger
  }
}
