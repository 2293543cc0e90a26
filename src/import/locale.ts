/**
 * Reads a database's locale, and creates a database with the same one.
 *
 * @module
 */
import { AllwriteError } from '../core/errors.ts'
import { quoteIdentifier, quoteLiteral } from '../core/quote.ts'
import type { Connection } from './connection.ts'

/** The options of CREATE DATABASE. */
export interface Locale {
  readonly encoding: string
  readonly locale_provider: 'libc' | 'icu' | 'builtin'
  readonly lc_collate: string
  readonly lc_ctype: string
  readonly icu_locale: string | null
  readonly icu_rules: string | null
  readonly builtin_locale: string | null
}

/** The columns of `pg_database` differ between versions, so they are read through JSON. */
const localeSql = `
SELECT pg_encoding_to_char(d.encoding) AS encoding, d.datcollate AS lc_collate, d.datctype AS lc_ctype,
       CASE d.datlocprovider WHEN 'c' THEN 'libc' WHEN 'i' THEN 'icu' ELSE 'builtin' END AS locale_provider,
       CASE d.datlocprovider WHEN 'i' THEN coalesce(j ->> 'datlocale', j ->> 'daticulocale') END AS icu_locale,
       j ->> 'daticurules' AS icu_rules, CASE d.datlocprovider WHEN 'b' THEN j ->> 'datlocale' END AS builtin_locale
  FROM pg_database d, to_jsonb(d) j WHERE d.datname = $1`

export async function readLocale(from: Connection, database: string): Promise<Locale> {
  const [locale] = await from.query<Locale>(localeSql, [database])
  if (locale === undefined) throw new AllwriteError('configuration', `database "${database}" does not exist`)
  return locale
}

const normalized = (name: string): string => name.replace(/\.utf-?8$/i, '.UTF-8').replace(/^POSIX$/, 'C')

/** Describes the rules for sorting and case. The C locales have the same description under libc and the built-in provider. */
export function describeLocale(locale: Locale): string {
  const { encoding, icu_locale: icu, icu_rules: rules, builtin_locale: builtin } = locale
  const libc = [...new Set([locale.lc_collate, locale.lc_ctype].map(normalized))].join('/')
  const name = icu === null ? normalized(builtin ?? libc) : `ICU ${icu}${rules === null ? '' : ` with rules ${rules}`}`
  return encoding === 'UTF8' ? name : `${name} in ${encoding}`
}

/** Creates a database unless it exists. */
export const createDatabase = (home: Connection, name: string, locale: Locale): Promise<void> =>
  home.use(async (client) => {
    if ((await client.query('SELECT FROM pg_database WHERE datname = $1', [name])).rowCount === 1) return
    const options = (Object.entries(locale) as [string, string | null][]).flatMap(([option, value]) =>
      value === null ? [] : `${option} ${quoteLiteral(value)}`,
    )
    await client.query(`CREATE DATABASE ${quoteIdentifier(name)} TEMPLATE template0 ${options.join(' ')}`)
  })

export const dropDatabase = (home: Connection, name: string): Promise<unknown> =>
  home.query(`DROP DATABASE IF EXISTS ${quoteIdentifier(name)} WITH (FORCE)`)
