/**
 * LATERAL subqueries that look up the catalog rows of one object. In a plain join, the planner may scan the whole
 * catalog, possibly once per outer row, depending on statistics. While a schema is being created, the statistics are
 * still those of an empty database. OFFSET 0 prevents the planner from choosing such a plan.
 *
 * @module
 */

/** Selects the rows that refer to the object in `column`, which must be the first column of an index. */
export const rowsOf = (catalog: string, column: string, oid: string): string =>
  `LATERAL (SELECT * FROM pg_catalog.${catalog} WHERE ${column} = ${oid} OFFSET 0)`

/** The object's own row. */
export const rowOf = (catalog: string, oid: string): string => rowsOf(catalog, 'oid', oid)

/** Selects the objects that depend on this one. @param catalog SQL for the OID of its catalog */
export const dependents = (catalog: string, oid: string): string =>
  `LATERAL (SELECT * FROM pg_catalog.pg_depend WHERE refclassid = ${catalog} AND refobjid = ${oid} OFFSET 0)`

/** Selects the objects on which this one depends. */
export const dependencies = (catalog: string, oid: string): string =>
  `LATERAL (SELECT * FROM pg_catalog.pg_depend WHERE classid = ${catalog} AND objid = ${oid} OFFSET 0)`

/** An array of these type OIDs, and of all types inside their arrays, domains, ranges and rows. */
export const containedTypes = (types: string): string => `ARRAY(
  WITH RECURSIVE contained (oid) AS (
    SELECT pg_catalog.unnest(${types})
    UNION SELECT pg_catalog.unnest(ARRAY[whole.typbasetype, whole.typelem] || CASE whole.typtype
        WHEN 'c' THEN ARRAY(SELECT atttypid FROM pg_catalog.pg_attribute WHERE attrelid = whole.typrelid AND attnum > 0)
        WHEN 'r' THEN ARRAY(SELECT rngsubtype FROM pg_catalog.pg_range WHERE rngtypid = whole.oid)
        WHEN 'm' THEN ARRAY(SELECT rngsubtype FROM pg_catalog.pg_range WHERE rngmultitypid = whole.oid) END)
      FROM contained, ${rowOf('pg_type', 'contained.oid')} whole)
  SELECT oid FROM contained WHERE oid <> 0)`
