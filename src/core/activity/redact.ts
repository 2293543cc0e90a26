/**
 * Removes the constants and comments from a query, because they can contain row values. The text may be truncated or
 * invalid, so this scans tokens (src/backend/parser/scan.l) instead of parsing. Pure.
 *
 * @module
 */

const token = new RegExp(
  [
    // Kept: quoted identifiers, words and parameters.
    String.raw`(?<kept>"[^"]*"?|[a-z_\u0080-\uffff][\w$\u0080-\uffff]*|\$\d+)`,
    String.raw`(?<string>'[^']*(?:''[^']*)*'?)`,
    String.raw`(?<tag>\$(?:[a-z_\u0080-\uffff][\w\u0080-\uffff]*)?\$)`,
    String.raw`(?<comment>--[^\n\r]*|/\*)`,
    String.raw`\.?\d(?:e[+-]\d|[\w.])*`,
  ].join('|'),
  'gi',
)

/** Replaces each constant with `?` and each comment with a space. */
export function redactConstants(sql: string): string {
  let redacted = ''
  let at = 0
  for (;;) {
    token.lastIndex = at
    const match = token.exec(sql)
    if (match === null) return redacted + sql.slice(at)
    const { kept, string, tag, comment } = match.groups ?? {}
    redacted += sql.slice(at, match.index)
    at = token.lastIndex
    // Whether a backslash escapes a quote depends on the session's settings, so the end of this string is unknown.
    if (string?.includes("\\'")) return `${redacted}? …`
    if (tag !== undefined) at = sql.includes(tag, at) ? sql.indexOf(tag, at) + tag.length : sql.length
    if (comment === '/*') at = endOfComment(sql, at)
    redacted += comment !== undefined ? ' ' : kept === undefined || /^(?:true|false)$/i.test(kept) ? '?' : kept
  }
}

/** Block comments nest. */
function endOfComment(sql: string, start: number): number {
  let depth = 1
  for (const { 0: mark, index } of sql.slice(start).matchAll(/\/\*|\*\//g)) {
    depth += mark === '/*' ? 1 : -1
    if (depth === 0) return start + index + 2
  }
  return sql.length
}
