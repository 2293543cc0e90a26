/**
 * PL/pgSQL resolves the types of a function's variables at its first call, under the caller's `search_path`, and not even DISCARD PLANS
 * makes it do that again. If the result may depend on the path, sessions with different paths do not share backends.
 *
 * @module
 */
import { poolSelect } from '../../../wire/pgwire/traces.ts'
import type { PoolKey } from '../connections/connections.ts'
import { ConnectionLost, type ServerConnection } from '../connections/server-connection.ts'
import type { SessionState } from './state.ts'

const equals = 'OPERATOR(pg_catalog.=)'

/**
 * Finds a function without a path of its own that may declare a variable by a type name which exists in two schemas. Such a name is
 * unqualified, follows the variable's name, and precedes one of `;`, `%`, `[`, `:=`, `=`, a column name, or a further clause.
 */
const dependentQuery = String.raw`${poolSelect} 1 AS allwrite_depends_on_path FROM pg_catalog.pg_proc f
 WHERE f.oid OPERATOR(pg_catalog.>=) 16384 AND f.prosrc OPERATOR(pg_catalog.~*) E'\\mdeclare\\M'
   AND pg_catalog.strpos(pg_catalog.concat(f.proconfig), 'search_path=') ${equals} 0
   AND NOT EXISTS (SELECT FROM pg_catalog.pg_namespace n WHERE n.oid ${equals} f.pronamespace AND n.nspname ${equals} ANY ('{allwrite,pg_catalog}'))
   AND EXISTS (
     SELECT FROM pg_catalog.regexp_matches(pg_catalog.lower(pg_catalog.replace(f.prosrc, '"', ' ')),
                   E'(?<!\\m(?:from|join|into|update|table|only)\\s+|[.\\w])(\\w+)(?=\\s*(?:[;%:=/-]|\\[|\\.\\s*\\w+\\s*%|default|not|collate))', 'g') m
      WHERE m[1] ${equals} ANY (SELECT pg_catalog.lower(t.typname) FROM pg_catalog.pg_type t WHERE t.oid OPERATOR(pg_catalog.>=) 16384
                                 GROUP BY 1 HAVING pg_catalog.count(*) OPERATOR(pg_catalog.>) 1))
 LIMIT 1`

/**
 * Checks a backend that has compiled functions under another session's path. Returns undefined if there is nothing to wait for.
 * @throws ConnectionLost if the session must use another backend
 */
export function checkCompiledFunctions(
  server: ServerConnection,
  poolKey: PoolKey,
  state: SessionState,
): Promise<void> | undefined {
  const { backend } = server
  const { catalogVersion } = backend
  if (backend.hasOnlyPathsOf(state) || backend.isPathFreeAt === catalogVersion) return undefined
  return server.runInternal(dependentQuery).then(({ error, rows }) => {
    poolKey.functionsDependOnPath ||= rows.length > 0
    if (error ?? poolKey.functionsDependOnPath) throw new ConnectionLost()
    backend.isPathFreeAt = catalogVersion
  })
}
