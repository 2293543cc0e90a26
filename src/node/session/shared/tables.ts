/**
 * Which tables may be written by statements of several clients in one transaction (lane.ts): those whose defaults and checks don't ask about
 * the session, and draw nothing from a sequence that `lastval()` would tell of later.
 *
 * Asked for once in each state of the catalog, when the first statement wants to know; until then, every table is written alone.
 *
 * @module
 */
import { rowOf } from '../../catalog/lookups.ts'
import type { SharedTarget } from '../../statement/contract.ts'
import { blindFunctions } from '../../statement/shareable.ts'

/** Rows with names of columns as keys, NULL as null. */
type Query = (sql: string, values?: readonly unknown[]) => Promise<readonly Readonly<Record<string, unknown>>[]>

/** Expressions are read as they are stored: pg_get_expr() would wait for an open schema change. What is written to a table may land in those below it. */
const askingSql = `
  WITH RECURSIVE
  expression AS (
    SELECT adrelid AS relation, adbin::text AS code, true AS defaults FROM pg_catalog.pg_attrdef
    UNION ALL SELECT conrelid, conbin::text, false FROM pg_catalog.pg_constraint WHERE conrelid <> 0 AND conbin IS NOT NULL),
  found AS (
    SELECT e.relation, e.defaults FROM expression e
     WHERE EXISTS (SELECT FROM pg_catalog.regexp_matches(e.code, ':funcid (\\d+)', 'g') m, ${rowOf('pg_proc', 'm[1]::oid')} p
                    WHERE p.provolatile <> 'i' AND p.proname <> ALL ($1::text[]))
    UNION SELECT attrelid, true FROM pg_catalog.pg_attribute WHERE attidentity <> ''),
  above AS (
    SELECT * FROM found
    UNION SELECT i.inhparent, a.defaults FROM above a JOIN pg_catalog.pg_inherits i ON i.inhrelid = a.relation)
  SELECT n.nspname AS schema, c.relname AS name, pg_catalog.bool_or(NOT a.defaults)::text AS always
    FROM above a JOIN pg_catalog.pg_class c ON c.oid = a.relation JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
   GROUP BY 1, 2`

export interface SharedTables {
  /** All of them may be written together with others, as the catalog stands now. */
  allow(targets: readonly SharedTarget[]): boolean
}

/** @param state rises with each change of the catalog */
export const createSharedTables = (query: Query, state: () => number): SharedTables => {
  /** Tables that ask, by name alone, since a search_path may find any of that name; true: their checks do, so that every write counts. */
  let asking: ReadonlyMap<string, boolean> | undefined
  let asOf = -1
  let loading = false

  const load = async (): Promise<void> => {
    loading = true
    const wanted = state()
    try {
      const rows = await query(askingSql, [[...blindFunctions]])
      const found = new Map<string, boolean>()
      for (const { name, always } of rows) {
        found.set(String(name), found.get(String(name)) === true || always === 'true')
      }
      asking = found
      asOf = wanted
    } catch {
      // The server is going away, or a schema change had the upper hand: asked again by the next one.
    } finally {
      loading = false
    }
  }

  return {
    allow(targets) {
      if (asOf !== state()) {
        if (!loading) void load()
        return false
      }
      return targets.every(({ name, usesDefaults }) => {
        const always = asking?.get(name)
        return always === undefined || (!always && !usesDefaults)
      })
    },
  }
}
