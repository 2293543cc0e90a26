/**
 * The settings under which replicated values are printed and parsed, regardless of the session's own. They give a
 * lossless text form.
 */
export const textSettings = {
  DateStyle: 'ISO, MDY',
  IntervalStyle: 'postgres',
  TimeZone: 'UTC',
  array_nulls: 'on',
  bytea_output: 'hex',
  extra_float_digits: '1',
  xmloption: 'content',
} as const

/** The same, and the setting that concerns only printing (capture/exact-output.sql). Records do not carry it. */
export const losslessSettings = { ...textSettings, 'allwrite.exact_output': 'on' } as const

const setClausesOf = (settings: readonly (readonly [string, string])[]): string =>
  settings.map(([name, value]) => `SET ${name} = '${value}'`).join(' ')

/** The same settings as SET clauses for CREATE FUNCTION. */
export const losslessSetClauses = setClausesOf(Object.entries(losslessSettings))

/**
 * The settings on which functions evaluated for a row may depend despite being declared IMMUTABLE (`at::date` depends
 * on the time zone), with their values in the agent's sessions. A transaction's values are replicated if they differ.
 * lc_monetary and xmloption are excluded, because they determine how values are parsed.
 */
export const rowSettings = {
  TimeZone: 'UTC',
  DateStyle: 'ISO, MDY',
  IntervalStyle: 'postgres',
  bytea_output: 'hex',
  default_text_search_config: 'pg_catalog.english',
  lc_numeric: 'C.UTF-8',
  lc_time: 'C.UTF-8',
} as const

/** A record's settings also name the role that wrote its rows, if an index depends on it (capture/index-writes.sql). */
export const writerSetting = 'allwrite.writer'

/**
 * The SET clauses for a function that writes rows from their lossless text, and prints none. That text parses alike
 * under all {@link rowSettings}, so they keep the session's values, which the functions of indexes may read.
 */
export const parsingSetClauses = setClausesOf(
  Object.entries(losslessSettings).filter(([name]) => !(name in rowSettings)),
)

/**
 * SQL for a session's values of these settings. capture.sql compares them with the defaults, which need not be
 * replicated.
 */
export const currentSettings = Object.keys(rowSettings)
  .map((name) => `pg_catalog.current_setting('${name}')`)
  .join(', ')
/** The default values. A server takes its time zone from the machine, which often calls UTC "Etc/UTC". */
export const defaultRowSettings = ['UTC', 'Etc/UTC']
  .map((zone) => `'${Object.values({ ...rowSettings, TimeZone: zone }).join('|')}'`)
  .join(', ')
