/**
 * Finds the custom settings that a transaction has defined without leaving a value, as `set_config(name, value, true)` does.
 * Such a setting reads as an empty string for the rest of the backend's life, and as NULL on any other backend.
 *
 * No view lists these settings. The candidates come from the client's messages and from the source of functions, and the server
 * decides which of them exist. It also reports whether any other setting does (node/catalog/sql/session/unnamed-settings.sql).
 *
 * @module
 */
import { quoteLiteral } from '../../../core/quote.ts'
import { poolSelect } from '../../../wire/pgwire/traces.ts'
import { isCustomName, type BackendState } from '../connections/backend-state.ts'
import { textArray } from '../messages/encoding.ts'

/** Bounds the query that checks the candidates. */
const candidatesMax = 1_000

/** A dotted name in a literal, in the length-prefixed value of a Bind message, or after SET or RESET. */
const candidate =
  // oxlint-disable-next-line no-control-regex
  /(?:['$]|\0\0\0[^\0]|\b(?:set|reset|local|session)\s+)("?[a-z_][\w$]{0,62}"?(?:\."?[a-z_][\w$]{0,62}"?){1,7})/gi

/** Returns the candidates in SQL strings and protocol messages. */
export function candidatesIn(texts: Iterable<string>): Set<string> {
  const names = new Set<string>()
  for (const text of texts) {
    for (const [, name = ''] of text.matchAll(candidate)) {
      if (names.size === candidatesMax) return names
      names.add(name.replaceAll('"', '').toLowerCase())
    }
  }
  return names
}

/** A dotted name in a literal or after SET or RESET, in PostgreSQL's syntax. */
const nameInSource = String.raw`(?:'|\m(?:set|reset|local|session)\s+)("?\w+"?(?:\."?\w+"?)+)`
/** SET or set_config() of the seed. PostgreSQL evaluates this pattern too. */
const seeding = String.raw`(?:^|[;'$]|(?:begin|then|else|loop)\s)\s*set\s+(?:(?:local|session)\s+)?"?seed"?\s*(?:=|to\s)|set_config\s*\(\s*'+seed'`
const seedingText = new RegExp(seeding, 'i')
/** The name and a number as consecutive values of a Bind message. */
// oxlint-disable-next-line no-control-regex
const seedParameters = /\0\0\0\x04seed\0\0\0[^\0]-?[01]?\.?\d/

/** Returns true if the SQL strings and protocol messages may set the seed other than by setseed(). No query can observe that. */
export const maySeed = (texts: readonly string[]): boolean =>
  texts.some((text) => /seed/i.test(text) && seedingText.test(text.replaceAll('\0', ';'))) ||
  (texts.some((text) => seedParameters.test(text)) && texts.some((text) => /set_config/i.test(text)))

/** Returns the candidates in users' functions, including their SET clauses, and `seed` if one of them may set that. Printing a standard body locks its tables, so only those that call set_config() (OID 2078) are printed. */
export const functionCandidatesQuery = String.raw`${poolSelect} DISTINCT coalesce(pg_catalog.lower(pg_catalog.replace(m[1], '"', '')), 'seed') AS allwrite_candidate
  FROM pg_catalog.pg_proc f, pg_catalog.regexp_matches(
         pg_catalog.concat(coalesce(pg_catalog.pg_get_function_sqlbody(f.oid), f.prosrc), ' ''', pg_catalog.array_to_string(f.proconfig, ' ''')),
         ${quoteLiteral(`${nameInSource}|${seeding}`)}, 'gi') m
 WHERE f.oid OPERATOR(pg_catalog.>=) 16384
   AND NOT EXISTS (SELECT FROM pg_catalog.pg_namespace n WHERE n.oid OPERATOR(pg_catalog.=) f.pronamespace AND n.nspname OPERATOR(pg_catalog.=) 'allwrite')
   AND (f.prosqlbody IS NULL OR pg_catalog.strpos(pg_catalog.concat(f.prosqlbody), ':funcid 2078 ') OPERATOR(pg_catalog.>) 0)`

/** Returns a query for the candidates that are defined and empty, or undefined if the pool knows all of them. */
export function definedQuery(candidates: Iterable<string>, { marks }: BackendState): string | undefined {
  const names = [...candidates].filter((name) => isCustomName(name) && !marks.has(name))
  if (names.length === 0) return undefined
  return `${poolSelect} n AS allwrite_defined FROM pg_catalog.unnest(${textArray(names)}) n
    WHERE pg_catalog.current_setting(n, true) OPERATOR(pg_catalog.=) ''
      AND 'NO_SHOW_ALL' OPERATOR(pg_catalog.=) ANY (pg_catalog.pg_settings_get_flags(n))`
}

/** Returns a query for whether the backend has a custom setting that is not among the names. */
export const unnamedQuery = (names: Iterable<string>): string =>
  `${poolSelect} pg_catalog.concat(allwrite.has_unnamed_settings(${textArray(names)}))`
