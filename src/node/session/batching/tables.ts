/**
 * Determines the tables whose writes may be batched (queue.ts). Their defaults and checks must not inspect the session or
 * the transaction's start time (CURRENT_TIME to LOCALTIMESTAMP), or allocate a sequence value that `lastval()` could report later.
 *
 * The set is queried once per catalog version, when the first statement needs it. Until the result arrives, no write is
 * batched.
 *
 * @module
 */
import { dependents, rowOf } from '../../catalog/lookups.ts'
import type { BatchTarget } from '../../statement/contract.ts'
import { sessionIndependentFunctions } from '../../statement/batchable.ts'

/** Runs a query. Rows are keyed by column name, and NULL becomes null. */
type Query = (sql: string, values?: readonly unknown[]) => Promise<readonly Readonly<Record<string, unknown>>[]>

/**
 * Finds the tables whose expressions depend on the session. Expressions are read in their stored form, because
 * pg_get_expr() would wait for uncommitted DDL. A domain's default and checks count for every table that uses it, even
 * inside an array, composite type or range. A write to a table can reach its partitions, its children, and the tables
 * that its foreign keys' actions update.
 */
const askingSql = `
  WITH RECURSIVE
  expression AS (
    SELECT adrelid AS relation, 0::oid AS type, adbin::text AS code, true AS defaults FROM pg_catalog.pg_attrdef
    UNION ALL SELECT conrelid, contypid, conbin::text, false FROM pg_catalog.pg_constraint WHERE conbin IS NOT NULL
    UNION ALL SELECT 0, oid, typdefaultbin::text, true FROM pg_catalog.pg_type WHERE typdefaultbin IS NOT NULL),
  asking AS (
    SELECT e.relation, e.type, e.defaults FROM expression e
     WHERE e.code ~ 'SQLVALUEFUNCTION :op [1-8] '
        OR EXISTS (SELECT FROM pg_catalog.regexp_matches(e.code, ':funcid (\\d+)', 'g') m, ${rowOf('pg_proc', 'm[1]::oid')} p
                    WHERE p.provolatile <> 'i' AND p.proname <> ALL ($1::text[]))),
  typed (relation, type, defaults) AS (
    SELECT * FROM asking WHERE type <> 0
    UNION SELECT coalesce(c.oid, 0), coalesce(c.reltype, d.objid), t.defaults
      FROM typed t, ${dependents("'pg_catalog.pg_type'::pg_catalog.regclass", 't.type')} d
      LEFT JOIN pg_catalog.pg_class c ON d.classid = 'pg_catalog.pg_class'::pg_catalog.regclass AND c.oid = d.objid
     WHERE t.type <> 0 AND (c.oid IS NOT NULL OR d.classid = 'pg_catalog.pg_type'::pg_catalog.regclass)),
  found AS (
    SELECT relation, defaults FROM asking
    UNION SELECT relation, defaults FROM typed
    UNION SELECT attrelid, true FROM pg_catalog.pg_attribute WHERE attidentity <> ''),
  edge (written, reached, is_action, sets_default) AS (
    SELECT inhparent, inhrelid, false, false FROM pg_catalog.pg_inherits
    UNION ALL SELECT confrelid, conrelid, true, 'd' IN (confdeltype, confupdtype) FROM pg_catalog.pg_constraint
     WHERE contype = 'f' AND (confdeltype IN ('c', 'n', 'd') OR confupdtype IN ('c', 'n', 'd'))),
  above AS (
    SELECT * FROM found
    UNION SELECT e.written, a.defaults AND NOT e.is_action FROM above a JOIN edge e ON e.reached = a.relation
     WHERE NOT e.is_action OR e.sets_default OR NOT a.defaults)
  SELECT n.nspname AS schema, c.relname AS name, pg_catalog.bool_or(NOT a.defaults)::text AS always
    FROM above a JOIN pg_catalog.pg_class c ON c.oid = a.relation JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
   GROUP BY 1, 2`

export interface BatchableTables {
  /** Returns true if writes to all of these tables may be batched under the current catalog. */
  allow(targets: readonly BatchTarget[]): boolean
}

/** @param state returns a version that increases with each catalog change */
export const createBatchableTables = (query: Query, state: () => number): BatchableTables => {
  /**
   * The session-dependent tables, keyed by unqualified name because a search_path may resolve to any table of that
   * name. True if a check constraint is the cause, which affects every write.
   */
  let asking: ReadonlyMap<string, boolean> | undefined
  let asOf = -1
  let loading = false

  const load = async (): Promise<void> => {
    loading = true
    const wanted = state()
    try {
      const rows = await query(askingSql, [[...sessionIndependentFunctions]])
      const found = new Map<string, boolean>()
      for (const { name, always } of rows) {
        found.set(String(name), found.get(String(name)) === true || always === 'true')
      }
      asking = found
      asOf = wanted
    } catch {
      // The server is shutting down, or DDL aborted the query. The next statement queries again.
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
