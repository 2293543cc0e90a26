/**
 * Keeps the pool's own statements independent of `client_encoding`. The pool reads and writes UTF-8, but the server converts all
 * text on a connection to and from the encoding that a session has chosen, which may even lack some characters.
 *
 * @module
 */
import { quoteString } from '../../../core/quote.ts'

export const encodingName = 'client_encoding'

export const isAscii = (text: string): boolean => /^\p{ASCII}*$/u.test(text)

/** Returns an expression of type text[] in ASCII. It has no cast, so that the agent can prove its query read-only. */
export function textArray(texts: Iterable<string>): string {
  const elements = [...texts].map((text) =>
    isAscii(text)
      ? quoteString(text)
      : `pg_catalog.convert_from(pg_catalog.decode('${Buffer.from(text).toString('hex')}', 'hex'), 'UTF8')`,
  )
  return elements.length === 0 ? "'{}'" : `ARRAY[${elements.join(', ')}]`
}

/** Wraps a query so that it returns each of its text columns as UTF-8 in hexadecimal. */
export function hexQuery(sql: string, columnCount: number): string {
  const columns = Array.from({ length: columnCount }, (_, index) => `c${index}`)
  const encoded = columns.map((column) => `pg_catalog.encode(pg_catalog.convert_to(${column}, 'UTF8'), 'hex')`)
  return `WITH own AS (${sql}) SELECT ${encoded.join(', ')} FROM own o (${columns.join(', ')})`
}

export const fromHex = (value: string | null): string | null => value && Buffer.from(value, 'hex').toString()
