/** Patterns for the commands that can be excluded from decoding (decoding-exclusion.sql). */
import { sqlFile } from '../../sql-file.ts'

/** The number of sessions on a server that can be excluded from decoding at the same time. */
export const quietOrigins = 8

const name = String.raw`(?:"(?:[^"]|"")*"|[\w$]+)`
const table = String.raw`(?:${name}\s*\.\s*)?${name}`
const columns = String.raw`\([^()]*\)`

/**
 * Built-in types. A domain with such a name is safe, because any domain whose CHECK calls a user function disables the
 * exclusion for all commands (is_quiet).
 */
const type = String.raw`(?:bool(?:ean)?|(?:small|big)?int|int(?:eger|[248])|real|float[48]?|double\s+precision|numeric|decimal|text|varchar|char|character(?:\s+varying)?|bytea|uuid|jsonb?|date|interval|time(?:stamp)?(?:tz)?)(?:\s*\(\s*\d+(?:\s*,\s*\d+)?\s*\))?(?:\s+with(?:out)?\s+time\s+zone)?`
/**
 * Matches an ALTER TABLE that recomputes no row and evaluates no expression: adding a column without a default or a key
 * on plain columns, or changing NOT NULL, the owner or a default.
 */
const plainAlter = String.raw`^\s*alter\s+table\s+(?:only\s+)?${table}\s+(?:add\s+(?:column\s+)?${name}\s+${type}|alter\s+(?:column\s+)?${name}\s+(?:set|drop)\s+not\s+null|add\s+(?:constraint\s+${name}\s+)?(?:foreign\s+key|primary\s+key|unique)\s*${columns}(?:\s*references\s+${table}\s*${columns})?[^(),]*|owner\s+to\s+${name}|alter\s+(?:column\s+)?${name}\s+set\s+default\s[^,]*);?\s*$`
const plainIndex = String.raw`^\s*create\s+(?:unique\s+)?index\s[^()]*${columns}\s*;?\s*$`

export const decodingExclusionSql = sqlFile('catalog/sql/ddl/decoding-exclusion.sql', {
  plainAlter,
  plainIndex,
  quietOrigins,
})
