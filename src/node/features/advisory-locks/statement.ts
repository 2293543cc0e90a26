/**
 * Recognizes statements such as `SELECT pg_advisory_xact_lock(…)`, with which a transaction starts in order to make
 * other transactions wait.
 *
 * @module
 */
import { isTree, names, some, type CatalogFacts, type ParsedStatement } from '../../feature-api.ts'

const locking = /^pg_(try_)?advisory_(xact_)?lock(_shared)?$/
const unlocking = /^pg_advisory_unlock(_shared|_all)?$/
/** Hash functions that are used to compute lock keys. */
const hashing = new Set(['hashtext', 'hashtextextended', 'hashint4', 'hashint8'])

/** Returns true for a SELECT that only acquires advisory locks: it reads no table and runs no user-defined code. */
export function takesAdvisoryLock(
  { type, node }: ParsedStatement,
  { hasUserCasts, hasUserOperators }: CatalogFacts,
): boolean {
  if (type !== 'SelectStmt' || hasUserCasts || hasUserOperators) return false
  let locks = false
  const more = some(node, (part) => {
    if (isTree(part['RangeVar']) || isTree(part['SubLink']) || isTree(part['RangeFunction'])) return true
    if (!isTree(part['FuncCall'])) return false
    const path = names(part['FuncCall']['funcname'])
    const name = path.at(-1) ?? ''
    const takes = locking.test(name)
    locks ||= takes
    return (path.length > 1 && path[0] !== 'pg_catalog') || !(takes || hashing.has(name))
  })
  return locks && !more
}

export function lockScopeOf(name: string): 'transaction' | 'session' | undefined {
  if (!locking.test(name) && !unlocking.test(name)) return undefined
  return name.includes('_xact_') ? 'transaction' : 'session'
}
