/**
 * Rows of pg_depend about one object, for a LATERAL join. Joined as a table it is read whole, or by the class alone, as its statistics happen to be: a schema
 * change would then cost the more, the more tables there are. OFFSET 0 keeps the planner from choosing.
 *
 * @module
 */

/** What depends on the object. @param catalog SQL for the OID of its catalog */
export const dependents = (catalog: string, oid: string): string =>
  `LATERAL (SELECT * FROM pg_catalog.pg_depend WHERE refclassid = ${catalog} AND refobjid = ${oid} OFFSET 0)`

/** What the object depends on. */
export const dependencies = (catalog: string, oid: string): string =>
  `LATERAL (SELECT * FROM pg_catalog.pg_depend WHERE classid = ${catalog} AND objid = ${oid} OFFSET 0)`
