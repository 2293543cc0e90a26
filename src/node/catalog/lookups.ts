/**
 * Rows of a catalog about one object, for a LATERAL join. Joined as a table it is read whole, or once for each row of the other side, as its statistics
 * happen to be; and while a schema is made they are those of an empty database. OFFSET 0 keeps the planner from choosing.
 *
 * @module
 */

/** Those that name the object in a column with which an index begins. */
export const rowsOf = (catalog: string, column: string, oid: string): string =>
  `LATERAL (SELECT * FROM pg_catalog.${catalog} WHERE ${column} = ${oid} OFFSET 0)`

/** The object's own row. */
export const rowOf = (catalog: string, oid: string): string => rowsOf(catalog, 'oid', oid)

/** What depends on the object. @param catalog SQL for the OID of its catalog */
export const dependents = (catalog: string, oid: string): string =>
  `LATERAL (SELECT * FROM pg_catalog.pg_depend WHERE refclassid = ${catalog} AND refobjid = ${oid} OFFSET 0)`

/** What the object depends on. */
export const dependencies = (catalog: string, oid: string): string =>
  `LATERAL (SELECT * FROM pg_catalog.pg_depend WHERE classid = ${catalog} AND objid = ${oid} OFFSET 0)`
