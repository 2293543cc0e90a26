/**
 * Reads the definitions of the functions that initdb did not create. A body is parsed when a statement first needs it,
 * and again only if its definition has changed.
 *
 * @module
 */
import { containedLibraries, libraryPattern, statelessLibraries } from '../../catalog/sql/libraries.ts'
import { rowOf } from '../../catalog/lookups.ts'
import { runsGivenSql } from '../parse/dynamic-sql.ts'
import { queriesOf, readProceduralBody, type FunctionBody } from './function-body.ts'
import { anyCode, changesSession, sessionName, summarizeSource, type CodeSummary } from './summary.ts'

/** A longer body stays opaque. This bounds the agent's memory and the time that parsing blocks it. */
const sourceBytesMax = 16 * 1024
/** The same for the search for names (reach.ts). A longer body counts as dynamic SQL that takes locks. */
const searchedBytesMax = 256 * 1024

/**
 * `readable` functions are ordinary SQL and PL/pgSQL functions of the user that set nothing but their search_path.
 *
 * Argument defaults and SQL-standard bodies are stored as trees. Deparsing them would lock their tables, and so could
 * wait for an open schema change. `stored` is therefore a query that only names their functions and relations.
 *
 * `reach` is set if the source does not tell what the function does. Allwrite's own functions report their effects at run time.
 */
export const definitionsSql = `
  SELECT p.oid::text, n.nspname, p.proname, CASE WHEN f.readable THEN l.lanname END AS language,
    CASE WHEN f.readable OR r.reach IS NULL THEN p.prosrc END AS source,
    CASE WHEN f.readable AND l.lanname = 'plpgsql'
         THEN '(' || pg_catalog.pg_get_function_identity_arguments(p.oid) || ') RETURNS ' || pg_catalog.pg_get_function_result(p.oid) END AS signature,
    CASE WHEN (f.readable OR r.reach IS NULL) AND t.tree <> '' THEN pg_catalog.concat('SELECT ',
      (SELECT pg_catalog.string_agg(DISTINCT pg_catalog.format('%s.%I()', g.pronamespace::pg_catalog.regnamespace, g.proname), ', ')
         FROM pg_catalog.regexp_matches(t.tree, ':(?:funcid|aggfnoid|winfnoid) (\\d+)', 'g') m, ${rowOf('pg_proc', 'm[1]::oid')} g),
      ' FROM ' || (SELECT pg_catalog.string_agg(DISTINCT pg_catalog.format('%s.%I', c.relnamespace::pg_catalog.regnamespace, c.relname), ', ')
         FROM pg_catalog.regexp_matches(t.tree, ':relid (\\d+)', 'g') m, ${rowOf('pg_class', 'm[1]::oid')} c)) END AS stored,
    r.reach, (t.tree ~ ':hasForUpdate true')::text AS locks,
    (l.lanname NOT IN ('sql', 'plpgsql', 'internal') AND coalesce(p.probin, '') !~ '${libraryPattern(statelessLibraries)}')::text AS stateful
  FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace JOIN pg_catalog.pg_language l ON l.oid = p.prolang,
    LATERAL (SELECT pg_catalog.concat(p.proargdefaults::text, p.prosqlbody::text) AS tree OFFSET 0) t,
    LATERAL (SELECT CASE WHEN p.prokind = 'f' AND l.lanname IN ('sql', 'plpgsql') AND n.nspname !~ '^(pg_|allwrite$)' THEN
      pg_catalog.octet_length(p.prosrc) <= ${sourceBytesMax} AND p.prosupport::oid = 0
      AND NOT EXISTS (SELECT FROM pg_catalog.unnest(p.proconfig) s WHERE s !~ '^search_path=')
      AND t.tree !~ ':commandType [^1]|:hasForUpdate true|:rowMarks \\(|TABLESAMPLECLAUSE' END AS readable OFFSET 0) f,
    LATERAL (SELECT CASE WHEN n.nspname ~ '^(pg_allwrite|(allwrite|aws_(s3|lambda|commons))$)' OR n.nspname = 'pg_catalog' AND p.proowner = 10 THEN 'none'
      WHEN p.prokind = 'a' THEN 'none'
      WHEN l.lanname = 'c' AND p.provolatile = 'v' AND p.probin !~ '${libraryPattern(containedLibraries)}'
        AND 'pg_catalog.internal'::pg_catalog.regtype <> ALL (p.proargtypes) THEN 'outside'
      WHEN l.lanname IN ('c', 'internal') THEN 'none'
      WHEN NOT l.lanpltrusted THEN 'outside'
      WHEN pg_catalog.octet_length(p.prosrc) > ${searchedBytesMax} THEN 'any' END AS reach OFFSET 0) r
  WHERE p.oid >= 16384`

export interface UserFunction {
  readonly oid: number
  readonly schema: string
  /** False only if the source has no DECLARE section. */
  readonly mayDeclare: boolean
  /** Returns undefined if the function may do more than run the body's queries. */
  readonly body: () => FunctionBody | undefined
  readonly summary: () => CodeSummary
  readonly runsGivenSql: () => boolean
  /** Returns true if the function itself may leave state in its session. */
  readonly changesSession: () => boolean
  /** Returns the rows that a trigger function can return, or undefined if it may return something else, such as NULL. */
  readonly returns: () => 'old' | 'new or old' | undefined
}

export interface UserFunctions {
  readonly byOid: ReadonlyMap<number, UserFunction>
  readonly byName: ReadonlyMap<string, readonly UserFunction[]>
}

type Row = readonly (string | null)[]

function readBody([, , , language, source, signature, stored]: Row): FunctionBody | undefined {
  if (language == null || source == null) return undefined
  const body =
    language === 'sql' ? queriesOf(source) : signature == null ? undefined : readProceduralBody(signature, source)
  const more = queriesOf(stored ?? '')
  return body && more && [...body, ...more]
}

function readSummary([, , , , source, , stored, reach, locks]: Row): CodeSummary {
  const summary = summarizeSource(reach === 'any' ? 'execute' : reach == null ? `${source} ; ${stored ?? ''}` : '')
  return {
    ...summary,
    actsOutside: summary.actsOutside || reach === 'outside',
    takesLocks: summary.takesLocks || reach === 'any' || locks === 'true',
  }
}

/** Comments and literals can only make the result undefined. */
function readReturns([, , , , source]: Row): ReturnType<UserFunction['returns']> {
  if (source == null || /\breturn\b(?!\s+(?:new|old)\s*;)|\b(?:new|old)"?\s*:?=/i.test(source)) return undefined
  if (/\breturn\s+new\b/i.test(source)) return 'new or old'
  return /\breturn\s+old\b/i.test(source) ? 'old' : undefined
}

/** Returns a function that indexes the rows of {@link definitionsSql}. It keeps the functions that have not changed. */
export function createFunctionIndexer(): (rows: readonly Row[]) => UserFunctions {
  let known = new Map<number, { readonly row: Row; readonly routine: UserFunction }>()
  return (rows) => {
    const before = known
    known = new Map()
    const byOid = new Map<number, UserFunction>()
    const byName = new Map<string, UserFunction[]>()
    for (const row of rows) {
      const [oid, name] = [Number(row[0]), row[2] ?? '']
      const old = before.get(oid)
      const entry = old?.row.every((value, i) => value === row[i]) ? old : { row, routine: functionOf(row) }
      known.set(oid, entry)
      byOid.set(oid, entry.routine)
      byName.set(name, [...(byName.get(name) ?? []), entry.routine])
    }
    return { byOid, byName }
  }
}

function functionOf(row: Row): UserFunction {
  let read: { readonly body: FunctionBody | undefined } | undefined
  let summarized: CodeSummary | undefined
  let runsGiven: boolean | undefined
  let changes: boolean | undefined
  const summary = (): CodeSummary => (summarized ??= readSummary(row))
  return {
    oid: Number(row[0]),
    schema: row[1] ?? '',
    mayDeclare: /declare/i.test(row[4] ?? ''),
    body: () => (read ??= { body: readBody(row) }).body,
    returns: () => readReturns(row),
    summary,
    changesSession: () =>
      (changes ??= row[9] === 'true' || sessionName.test(row[2] ?? '') || changesSession(summary(), row[4] ?? '')),
    runsGivenSql: () => (runsGiven ??= summary().names.has(anyCode) && (row[4] == null || runsGivenSql(row[4]))),
  }
}
