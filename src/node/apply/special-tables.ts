/**
 * Finds the tables that have deferrable constraints or triggers, and those that the apply worker is not allowed to
 * change as their owner (run_as_owner = false).
 *
 * @module
 */
import type { RelationFilter } from '../catalog/table-query-cache.ts'

/** The agent's own deferrable objects are excluded: they serve procedures and are handled separately. */
export const deferringTablesSql = (which: RelationFilter): string => `
  SELECT conrelid AS oid FROM pg_catalog.pg_constraint WHERE condeferrable AND connamespace <> 'allwrite'::regnamespace AND ${which('conrelid')}
  UNION SELECT t.tgrelid FROM pg_catalog.pg_trigger t JOIN pg_catalog.pg_class c ON c.oid = t.tgrelid
   WHERE t.tgdeferrable AND c.relnamespace <> 'allwrite'::regnamespace AND ${which('t.tgrelid')}`

/** Runs on all tables after each GRANT, so it first skips those whose privileges show that the owner has them all. */
export const refusedTablesSql = (which: RelationFilter): string => `
  SELECT c.oid, n.nspname AS schema, c.relname AS name
    FROM (SELECT * FROM pg_catalog.pg_class c WHERE c.relkind IN ('r', 'p') AND ${which('c.oid')} AND (c.relforcerowsecurity
            OR NOT c.relacl @> pg_catalog.makeaclitem(c.relowner, c.relowner, 'SELECT, INSERT, UPDATE, DELETE, TRUNCATE', false)) OFFSET 0) c
    JOIN pg_catalog.pg_roles r ON r.oid = c.relowner JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
   WHERE NOT r.rolsuper AND (c.relrowsecurity AND c.relforcerowsecurity AND NOT r.rolbypassrls OR allwrite.owner_lacks(c.oid, r.oid) IS NOT NULL)`
