/**
 * Finds out whether opaque code may act outside the database, or take a lock on which its client relies (ADR 80). A replay must
 * repeat neither. It also finds the writes that lock a row and then skip it, whose locks must be certified (ADR 13).
 *
 * The search follows names through function bodies, views, rules, policies, triggers and defaults. It errs on the safe side: a name stands
 * for every object that has it, every word of a body counts as a name, and dynamic SQL may reach everything that acts outside.
 * Any opaque statement may reach the functions of all operators, casts and types.
 *
 * @module
 */
import { rowOf } from '../../catalog/lookups.ts'
import { some } from '../../parser/parser.ts'
import { isTree, list, names, text, tree, type Tree } from '../../parser/tree.ts'
import type { CatalogFacts, Reach } from '../contract.ts'
import type { NamedRelation } from '../named-relations.ts'
import type { UserFunction, UserFunctions } from './functions.ts'
import {
  anyCode,
  changesSession,
  conditionalUpsert,
  implicitCode,
  lockingCode,
  summarizeSource,
  withKnownNames,
  type CodeSummary,
} from './summary.ts'

/** A statement with more names counts as reaching any code, because each name costs a call to the main thread. */
const namesMax = 256
/** ACCESS SHARE excludes only DDL, which waits for readers on all nodes. pg_dump takes such locks. */
const accessShareMode = 1
const shareMode = 5

/**
 * Returns true if an UPDATE assigns each column to itself, so that its only purpose is the lock.
 * @param isOwnRow tells whether a qualified column has the value of the target's
 */
const onlyLocks = (update: Tree, isOwnRow: (qualifier: string, column: string) => boolean): boolean =>
  list(update['targetList']).every((item) => {
    const { name, val, indirection } = tree(tree(item)['ResTarget'])
    // In `SET (a, b) = (a, b)`, each target has the whole row and its place in it.
    const { source, colno } = tree(tree(val)['MultiAssignRef'])
    const value = list(tree(tree(source)['RowExpr'])['args'])[Number(colno) - 1] ?? val
    const [column, qualifier] = names(tree(tree(value)['ColumnRef'])['fields']).toReversed()
    if (indirection !== undefined || column === undefined || column !== name) return false
    return qualifier === undefined || isOwnRow(qualifier, column)
  })

const updateOnlyLocks = (update: Tree, target = update['relation']): boolean => {
  const { relname, alias } = tree(target)
  return onlyLocks(update, (qualifier) => qualifier === (tree(alias)['aliasname'] ?? relname))
}

const mergeOnlyLocks = (merge: Tree): boolean =>
  list(merge['mergeWhenClauses'])
    .map((item) => tree(tree(item)['MergeWhenClause']))
    .some((action) => action['commandType'] === 'CMD_UPDATE' && updateOnlyLocks(action, merge['relation']))

/** The same for ON CONFLICT DO UPDATE, in which `excluded` has the row's key, and whose condition may be a constant. */
function upsertOnlyLocks(upsert: Tree): boolean {
  const keys = list(tree(upsert['infer'])['indexElems']).map((item) => tree(tree(item)['IndexElem'])['name'])
  const condition = tree(tree(upsert['whereClause'])['A_Const'])['boolval']
  if (isTree(condition) && condition['boolval'] !== true) return true
  return onlyLocks(upsert, (qualifier, column) => qualifier !== 'excluded' || keys.includes(column))
}

function summarizeStatement(statement: Tree, facts: CatalogFacts): CodeSummary {
  const found: string[] = []
  let [actsOutside, takesLocks, skipsWrites, locksWeakly] = [false, false, false, false]
  some(statement, (node) => {
    const { CopyStmt: copy, LockStmt: lock, DoStmt: block } = node
    // `t.f` may call the function f.
    const fields = [...names(node['fields']).slice(1), ...names(node['indirection'])]
    found.push(text(node['relname']) ?? '', ...names(node['funcname']).slice(-1))
    found.push(...fields.filter((name) => facts.isUserFunctionName(name)))
    if (isTree(node['ExecuteStmt'])) found.push('execute')
    takesLocks ||= list(node['lockingClause']).length > 0 || (isTree(lock) && lock['mode'] !== accessShareMode)
    takesLocks ||= isTree(node['UpdateStmt']) && updateOnlyLocks(node['UpdateStmt'])
    takesLocks ||= isTree(node['MergeStmt']) && mergeOnlyLocks(node['MergeStmt'])
    locksWeakly ||= isTree(lock) && lock['mode'] !== accessShareMode && Number(lock['mode']) < shareMode
    const upsert = tree(node['onConflictClause'])
    takesLocks ||= upsert['action'] === 'ONCONFLICT_UPDATE' && upsertOnlyLocks(upsert)
    skipsWrites ||= upsert['action'] === 'ONCONFLICT_UPDATE' && upsert['whereClause'] !== undefined
    if (isTree(copy))
      actsOutside ||= copy['is_program'] === true || (copy['filename'] !== undefined && copy['is_from'] !== true)
    for (const option of isTree(block) ? list(block['args']) : []) {
      const { defname, arg } = tree(tree(option)['DefElem'])
      const value = text(tree(tree(arg)['String'])['sval']) ?? ''
      const code = summarizeSource(value)
      for (const name of code.names) found.push(name)
      actsOutside ||= defname === 'language' ? value !== 'plpgsql' : code.actsOutside
      takesLocks ||= code.takesLocks
      skipsWrites ||= code.skipsWrites
      locksWeakly ||= code.locksWeakly
    }
    return false
  })
  return withKnownNames(found, { actsOutside, takesLocks, skipsWrites, locksWeakly })
}

/**
 * Returns the fields of a statement's classification that are set.
 * @param runsCode false if the statement provably runs only built-in code
 * @param hasTemporaryObjects true if its session may have objects that the cached catalog lacks
 */
export function reachOf(statement: Tree, facts: CatalogFacts, runsCode: boolean, hasTemporaryObjects: boolean): Reach {
  const own = summarizeStatement(statement, facts)
  const used = !runsCode ? [] : own.names.size > namesMax ? [anyCode] : [...own.names, implicitCode]
  const actsOutside =
    own.actsOutside ||
    (runsCode && hasTemporaryObjects && facts.mayActOutside(anyCode)) ||
    used.some((name) => facts.mayActOutside(name))
  // Dynamic SQL usually has its locking clause in a literal, which the summary has seen.
  const mayHideLocks = isTree(statement['ExecuteStmt']) || own.names.size > namesMax
  const takesLocks =
    own.takesLocks || used.some((name) => (name !== anyCode || mayHideLocks) && facts.mayTakeLocks(name))
  const skipsWrites = own.skipsWrites || used.some((name) => facts.maySkipWrites(name))
  const locksWeakly = own.locksWeakly || (takesLocks && used.some((name) => facts.mayLockWeakly?.(name)))
  const computesSql = own.computesSql || used.some((name) => facts.mayComputeSql?.(name))
  return {
    ...(actsOutside && { actsOutside }),
    ...(takesLocks && { takesLocks }),
    ...(skipsWrites && { skipsWrites }),
    ...(locksWeakly && { locksWeakly }),
    ...(computesSql && { computesSql }),
  }
}

/** Returns true if neither a query nor the code that it may reach can leave state in a session without temporary objects. */
export function keepsSession(query: Tree, facts: CatalogFacts): boolean {
  const own = summarizeStatement(query, facts)
  if (own.names.size > namesMax || changesSession(own)) return false
  return [...own.names, implicitCode].every((name) => facts.mayChangeSession?.(name) === false)
}

/** The same as {@link reachOf} for a command that evaluates only its own expressions, such as a new default or CHECK. */
export function reachOfCommand(statement: Tree, facts: CatalogFacts): Reach {
  const callsOutside = (node: Tree): boolean =>
    names(node['funcname'])
      .slice(-1)
      .some((name) => facts.mayActOutside(name))
  return facts.mayActOutside(implicitCode) || some(statement, callsOutside) ? { actsOutside: true } : {}
}

/** The same for a query that is too long to be parsed. */
export const reachOfUnparsed = (sql: string, facts: CatalogFacts): Reach => ({
  ...(facts.mayActOutside(anyCode) && { actsOutside: true }),
  ...((facts.mayTakeLocks(anyCode) || lockingCode.test(sql)) && { takesLocks: true }),
  ...((facts.maySkipWrites(anyCode) || conditionalUpsert.test(sql)) && { skipsWrites: true }),
})

/**
 * Lists the user functions that an object calls without a name in any source: the caller, and the function's OID. The caller is the OID of an
 * aggregate or a function, `events` or `implicit`.
 */
export const indirectCallsSql = `
  SELECT DISTINCT CASE d.classid WHEN 'pg_catalog.pg_proc'::pg_catalog.regclass THEN d.objid::text
      WHEN 'pg_catalog.pg_event_trigger'::pg_catalog.regclass THEN 'events' ELSE 'implicit' END AS caller, d.refobjid::text AS called
  FROM pg_catalog.pg_depend d
  WHERE d.refclassid = 'pg_catalog.pg_proc'::pg_catalog.regclass AND d.refobjid >= 16384
    AND (d.classid::int8 = ANY ('{pg_proc,pg_event_trigger,pg_operator,pg_cast,pg_type,pg_amproc}'::pg_catalog.regclass[]::oid[]::int8[])
      OR d.classid = 'pg_catalog.pg_constraint'::pg_catalog.regclass AND EXISTS (SELECT FROM ${rowOf('pg_constraint', 'd.objid')} k WHERE k.contypid <> 0))`

export interface ReachCatalog {
  readonly functions: UserFunctions
  readonly relations: {
    named(name: string): readonly NamedRelation[]
    withOid(oid: number): NamedRelation | undefined
  }
  /** The rows of {@link indirectCallsSql}. */
  readonly indirectCalls: readonly (readonly (string | null)[])[]
  /** True if the database has a foreign server. */
  readonly hasForeignServers: boolean
}

/** The keys begin with a NUL, like {@link implicitCode}. */
function indexCalls(rows: ReachCatalog['indirectCalls'], { byOid }: UserFunctions): Map<string, UserFunction[]> {
  const byCaller = new Map<string, UserFunction[]>()
  for (const [caller, oid] of rows) {
    const called = byCaller.get(`\0${caller}`) ?? []
    const routine = byOid.get(Number(oid))
    if (routine !== undefined) called.push(routine)
    byCaller.set(`\0${caller}`, called)
  }
  return byCaller
}

/** Implements the lookups for one version of the catalog. */
export function createReachFinder({
  functions,
  relations,
  indirectCalls,
  hasForeignServers,
}: ReachCatalog): Pick<
  CatalogFacts,
  | 'mayActOutside'
  | 'mayTakeLocks'
  | 'maySkipWrites'
  | 'mayLockWeakly'
  | 'mayComputeSql'
  | 'mayChangeSession'
  | 'runsGivenSql'
> {
  const found: Partial<Record<keyof Reach, boolean>> = {}
  const anyHas = (effect: keyof Reach): boolean =>
    (found[effect] ??=
      (effect === 'actsOutside' && hasForeignServers) ||
      [...functions.byOid.values()].some((one) => one.summary()[effect]))
  let byCaller: ReadonlyMap<string, readonly UserFunction[]> | undefined
  const calledBy = (caller: string) => (byCaller ??= indexCalls(indirectCalls, functions)).get(caller) ?? []
  const objectsOf = (name: string) => [
    ...(functions.byName.get(name) ?? []),
    ...relations.named(name),
    ...calledBy(name),
  ]
  const usedBy = (object: UserFunction | NamedRelation): readonly (UserFunction | NamedRelation)[] =>
    'summary' in object
      ? [...[...object.summary().names].flatMap(objectsOf), ...calledBy(`\0${object.oid}`)]
      : [
          ...[...object.functions, ...object.rules.functions].flatMap((oid) => functions.byOid.get(oid) ?? []),
          ...[...object.also, ...object.rules.relations].flatMap((oid) => relations.withOid(oid) ?? []),
        ]
  const maySkip = ([oid, isOnDelete]: NamedRelation['beforeTriggers'][number]): boolean => {
    const returns = functions.byOid.get(oid)?.returns()
    return returns !== 'old' && (isOnDelete || returns !== 'new or old')
  }
  const has = (object: UserFunction | NamedRelation, effect: keyof Reach): boolean => {
    if (!('summary' in object) && effect === 'skipsWrites') return object.beforeTriggers.some(maySkip)
    if (!('summary' in object))
      return effect === 'actsOutside' ? object.isForeign : effect === 'takesLocks' && object.rules.takesLocks
    const summary = object.summary()
    return summary[effect] || (effect === 'actsOutside' && summary.names.has(anyCode) && anyHas(effect))
  }
  const reachesAny = (name: string, isWanted: (object: UserFunction | NamedRelation) => boolean): boolean => {
    const reached = new Set(objectsOf(name))
    // The iteration also visits the objects that it adds, each of them once.
    for (const object of reached) {
      if (isWanted(object)) return true
      for (const used of usedBy(object)) reached.add(used)
    }
    return false
  }
  const reaches = (effect: keyof Reach) => (name: string) =>
    name === anyCode ? anyHas(effect) : reachesAny(name, (object) => has(object, effect))
  return {
    mayActOutside: reaches('actsOutside'),
    mayTakeLocks: reaches('takesLocks'),
    maySkipWrites: reaches('skipsWrites'),
    mayLockWeakly: reaches('locksWeakly'),
    mayComputeSql: reaches('computesSql'),
    mayChangeSession: (name) =>
      reachesAny(name, (object) =>
        'summary' in object ? object.changesSession() : object.isForeign || object.rules.setsConfig,
      ),
    runsGivenSql: (name) => functions.byName.get(name)?.some((one) => one.runsGivenSql()) === true,
  }
}
