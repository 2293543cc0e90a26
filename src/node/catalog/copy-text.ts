/**
 * Parses the output of COPY … TO in text format with default options. It does not accept the additional forms that
 * COPY FROM does, such as octal escapes.
 *
 * Source: PostgreSQL documentation, "COPY", "Text Format".
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'

const tab = 0x09
const newline = 0x0a
const backslash = 0x5c
const nullMark = 0x4e

/** The control characters, by the letter that follows the backslash. Any other character stands for itself. */
const escapes: ReadonlyMap<number, number> = new Map(
  Object.entries({ b: 8, t: 9, n: 10, v: 11, f: 12, r: 13 }).map(([letter, byte]) => [letter.charCodeAt(0), byte]),
)

const unescape = (field: Buffer): Buffer | null => {
  if (field.length === 2 && field[1] === nullMark) return null
  const value = Buffer.allocUnsafe(field.length)
  let length = 0
  for (let at = 0; at < field.length; at++) {
    const byte = field[at]!
    value[length++] = byte === backslash ? (escapes.get(field[++at]!) ?? field[at]!) : byte
  }
  return value.subarray(0, length)
}

const malformed = (): AllwriteError => new AllwriteError('journal_corrupt', 'a bulk load has a malformed row')

/**
 * Yields the values of each row, with null for NULL. A value may be a view of `lines`.
 * @throws AllwriteError journal_corrupt if a line is incomplete or has another number of columns
 */
export function* parseCopyRows(lines: Buffer, columns: number): Generator<readonly (Buffer | null)[], undefined> {
  let row: (Buffer | null)[] = []
  let start = 0
  let escaped = false
  for (let at = 0; at < lines.length; at++) {
    const byte = lines[at]
    if (byte === backslash) escaped = true
    if (byte !== tab && byte !== newline) continue
    const field = lines.subarray(start, at)
    // The row of a table without columns is an empty line.
    if (columns > 0 || field.length > 0) row.push(escaped ? unescape(field) : field)
    start = at + 1
    escaped = false
    if (byte === tab) continue
    if (row.length !== columns) throw malformed()
    yield row
    row = []
  }
  if (start < lines.length || row.length > 0) throw malformed()
}
