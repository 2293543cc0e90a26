/**
 * Names and texts in SQL.
 *
 * @module
 */

export const quoteIdentifier = (name: string): string => `"${name.replaceAll('"', '""')}"`

/** For texts without backslashes, and for the replication commands' scanner, to which a backslash is one. */
export const quoteString = (text: string): string => `'${text.replaceAll("'", "''")}'`

/** A literal that means the same under both settings of standard_conforming_strings. */
export const quoteLiteral = (text: string): string => {
  const quoted = quoteString(text)
  return quoted.includes('\\') ? ` E${quoted.replaceAll('\\', '\\\\')}` : quoted
}

/** Of a table as conflicts name it, without quotes: `shop.Order`. Undefined for one that is about no table. */
export const shownTable = (shown: string): { readonly schema: string; readonly table: string } | undefined => {
  const dot = shown.indexOf('.')
  return dot < 0 ? undefined : { schema: shown.slice(0, dot), table: shown.slice(dot + 1) }
}

/** The same without its schema, as statements name it. */
export const ownName = (shown: string): string => shownTable(shown)?.table ?? shown
