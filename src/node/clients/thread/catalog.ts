/**
 * A session thread's view of one version of a database's catalog. The thread keeps no copy: it asks the main thread for
 * each fact when a statement first needs it.
 *
 * While the main thread reloads the catalog, an answer may already belong to the next version. The schema epoch is odd
 * then, so the transaction is checked again afterwards (session/transaction/schema-version-check.ts).
 *
 * @module
 */
import { LRUCache } from 'lru-cache'
import type { Remote } from '../../../threads/link.ts'
import type { CatalogFacts } from '../../statement/contract.ts'
import type { CatalogLookup, CatalogSummary, DatabaseService } from '../protocol.ts'

/** The limit on the total length of the cached questions. */
const cachedCharactersMax = 512 * 1024
/** The analysis of a larger parse tree would stall the main thread, so its query counts as opaque. */
const treeCharactersMax = 4 * 1024 * 1024

export const createCatalogFacts = (
  service: Remote<Pick<DatabaseService, 'lookUp' | 'effectsOf'>>,
  summary: CatalogSummary,
): Required<CatalogFacts> => {
  const known = new LRUCache<string, boolean>({ maxSize: cachedCharactersMax, sizeCalculation: (_, key) => key.length })
  const lookUp = (lookup: CatalogLookup, ...names: (string | undefined)[]): boolean => {
    const key = JSON.stringify([lookup, names])
    let answer = known.get(key)
    if (answer === undefined) known.set(key, (answer = service.callSync('lookUp', lookup, names)))
    return answer
  }
  return {
    ...summary,
    isPlainRelation: (schema, name) => lookUp('isPlainRelation', schema, name),
    isPlainTarget: (schema, name) => lookUp('isPlainTarget', schema, name),
    isSequence: (schema, name) => lookUp('isSequence', schema, name),
    isNodeRelation: (schema, name) => lookUp('isNodeRelation', schema, name),
    isNodeFunction: (name) => lookUp('isNodeFunction', name),
    isPlainType: (schema, name) => lookUp('isPlainType', schema, name),
    isSystemRelation: (name) => lookUp('isSystemRelation', name),
    isUserFunctionName: (name) => lookUp('isUserFunctionName', name),
    isLargeObjectFunction: (name) => lookUp('isLargeObjectFunction', name),
    isNonVolatileBuiltin: (name) => lookUp('isNonVolatileBuiltin', name),
    endsTransactions: (name) => lookUp('endsTransactions', name),
    mayActOutside: (name) => lookUp('mayActOutside', name),
    maySkipWrites: (name) => lookUp('maySkipWrites', name),
    mayLockWeakly: (name) => lookUp('mayLockWeakly', name),
    mayComputeSql: (name) => lookUp('mayComputeSql', name),
    mayChangeSession: (name) => lookUp('mayChangeSession', name),
    runsGivenSql: (name) => lookUp('runsGivenSql', name),
    mayTakeLocks: (name) => lookUp('mayTakeLocks', name),
    effectsOf(query) {
      const json = JSON.stringify(query)
      return json.length > treeCharactersMax ? undefined : service.callSync('effectsOf', json)
    },
  }
}
