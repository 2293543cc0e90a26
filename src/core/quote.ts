/**
 * Quoting of SQL identifiers, string literals and shell words.
 *
 * @module
 */

export const quoteIdentifier = (name: string): string => `"${name.replaceAll('"', '""')}"`

/**
 * Quotes a string without escaping backslashes. Use it for strings that contain none, and for replication commands,
 * whose scanner treats a backslash as an ordinary character.
 */
export const quoteString = (text: string): string => `'${text.replaceAll("'", "''")}'`

/** Returns a literal that has the same value under both settings of standard_conforming_strings. */
export const quoteLiteral = (text: string): string => {
  const quoted = quoteString(text)
  return quoted.includes('\\') ? ` E${quoted.replaceAll('\\', '\\\\')}` : quoted
}

/** Quotes a word for a POSIX shell, unless that is unnecessary. */
export const quoteShellWord = (word: string): string =>
  /^[\w./:-]+$/.test(word) ? word : `'${word.replaceAll("'", String.raw`'\''`)}'`

/**
 * Splits an unquoted table name as conflicts report it, such as `shop.Order`, into schema and table. Returns undefined
 * if the name has no dot, which means that the conflict is not about a table.
 */
export const splitTableName = (shown: string): { readonly schema: string; readonly table: string } | undefined => {
  const dot = shown.indexOf('.')
  return dot < 0 ? undefined : { schema: shown.slice(0, dot), table: shown.slice(dot + 1) }
}

/** Returns the table name from a conflict without its schema, as statements usually write it. */
export const unqualifiedName = (shown: string): string => splitTableName(shown)?.table ?? shown
