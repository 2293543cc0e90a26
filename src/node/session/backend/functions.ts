/**
 * The SQL functions that the agent calls in a client's backend. It calls them by OID, with the FunctionCall message,
 * so that neither the call nor its arguments appear in a query text.
 *
 * @module
 */

/** Returns the OID of the function in this database, or undefined if there is no such function. */
export type FunctionOids = (name: string, argumentCount: number) => number | undefined

/** The functions of schema `allwrite` that are identified by their name and number of arguments, and two built-ins. */
const functionsSql = `SELECT proname::text, pronargs::text, min(oid)::text FROM pg_catalog.pg_proc
 WHERE pronamespace = 'allwrite'::regnamespace
    OR pronamespace = 'pg_catalog'::regnamespace AND proname IN ('current_setting', 'pg_my_temp_schema')
 GROUP BY 1, 2 HAVING count(*) = 1`

export const loadFunctionOids = async (
  select: (sql: string) => Promise<readonly (readonly (string | null)[])[]>,
): Promise<FunctionOids> => {
  const oids = new Map<string | null | undefined, number[]>()
  for (const [name, argumentCount, oid] of await select(functionsSql)) {
    const overloads = oids.get(name) ?? []
    overloads[Number(argumentCount)] = Number(oid)
    oids.set(name, overloads)
  }
  return (name, argumentCount) => oids.get(name)?.[argumentCount]
}
