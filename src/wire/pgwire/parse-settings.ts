/**
 * The settings that decide what a statement's literals mean. PostgreSQL reads them when it prepares the statement, so any copy of that
 * statement needs the same values.
 *
 * @module
 */

/** In the spelling of `pg_settings`. */
export const parseSettingNames: readonly string[] = [
  'DateStyle',
  'IntervalStyle',
  'TimeZone',
  'array_nulls',
  'lc_monetary',
  'timezone_abbreviations',
  'transform_null_equals',
  'xmloption',
  // It decides what names mean. If it changes, PostgreSQL analyzes the statement again.
  'search_path',
]

/** In the order of `parseSettingNames`. Undefined stands for the connection's default. */
export type ParseSettings = readonly (string | undefined)[]

const lowerCaseNames: ReadonlySet<string> = new Set(['all', ...parseSettingNames.map((name) => name.toLowerCase())])

/** @param name that of a SET or RESET command, or `all` */
export const isParseSetting = (name: string): boolean => lowerCaseNames.has(name.toLowerCase())

/** Returns false if the SQL has neither a quoted literal nor NULL. */
export const mayHaveLiteral = (sql: string): boolean => /'|\$\D|\bnull\b/i.test(sql)
