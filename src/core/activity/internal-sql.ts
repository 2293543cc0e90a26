/**
 * Recognizes the SQL that Allwrite runs in clients' sessions, so that monitoring does not attribute it to the clients.
 * These patterns decide only what is displayed. Pure.
 *
 * @module
 */

/** The application name of the web console's sessions. */
export const consoleApplicationName = 'allwrite console'

/**
 * Matches SQL that names one of Allwrite's objects, and the transaction and session commands, which Allwrite sends in
 * the same words as clients do. It is case-insensitive, and valid in both JavaScript and PostgreSQL.
 */
export const internalSqlPattern = String.raw`(^|\W)allwrite"?\.|\sAS allwrite_|allwrite_(at_commit|import_)|^\$1$|^(BEGIN|START|COMMIT|END|ROLLBACK|ABORT|SET|RESET|SHOW|DISCARD)(\s[^;]*)?$`

const internalSql = new RegExp(internalSqlPattern, 'i')

export const mayBeInternalSql = (sql: string): boolean => internalSql.test(sql)

/** A statement with less text than this could equally be a client's. */
const distinctiveLength = 40

/**
 * Returns true if a text from pg_stat_statements is a statement of one of these functions. It counts such statements as
 * top-level if the agent calls the function without SQL.
 */
export function isStatementOf(sources: readonly string[], sql: string): boolean {
  // PostgreSQL has replaced constants and their lists with parameters, PERFORM with SELECT, and INTO clauses with spaces.
  const fragments = sql
    .split(/^SELECT |\$\d+(?: \/\*, \.{3} \*\/)?|\s{2,}/)
    .sort((one, other) => other.length - one.length)
  return (
    fragments.join('').length >= distinctiveLength &&
    sources.some((source) => fragments.every((fragment) => source.includes(fragment)))
  )
}
