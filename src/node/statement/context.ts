/**
 * Reads the catalog facts that prove a statement read-only (`readOnly`). After each schema change, it rereads the
 * affected facts for `classifier.setContext`.
 *
 * A "user" object is one that initdb did not create (OID ≥ FirstNormalObjectId, 16384). This includes a function that a
 * superuser added to pg_catalog.
 *
 * @module
 */
import { isDeepStrictEqual } from 'node:util'
import { rowOf } from '../catalog/lookups.ts'
import { allChanged, type SchemaChanges } from '../catalog/schema-changes.ts'
import { createTableQueryCache } from '../catalog/table-query-cache.ts'
import { createEffectsProver } from './code/effects.ts'
import { createFunctionIndexer, definitionsSql, type UserFunctions } from './code/functions.ts'
import { createReachFinder, indirectCallsSql } from './code/reach.ts'
import type { CatalogFacts } from './contract.ts'
import { createNamedRelations, isDerivedType, relationsSql } from './named-relations.ts'
import { isPortableBuiltin } from './node-state.ts'
import { libraryPattern, statelessLibraries } from '../catalog/sql/libraries.ts'
import {
  findTransactionEndingProcedures,
  lastName,
  readTransactionControl,
  type TransactionControl,
} from './transaction-control.ts'

/** Runs one query and returns its rows in text format, with null for NULL. */
export type ContextQuery = (
  sql: string,
  values?: readonly unknown[],
) => Promise<readonly (readonly (string | null)[])[]>

/**
 * A context that proves nothing, so every query runs in an implicit transaction. Used until the node has read its
 * catalog.
 */
export const emptyCatalogFacts: CatalogFacts = {
  isPlainRelation: () => false,
  isPlainTarget: () => false,
  isSystemRelation: (name) => name.startsWith('pg_'),
  isPlainType: () => false,
  isUserFunctionName: () => true,
  isNonVolatileBuiltin: () => false,
  endsTransactions: () => false,
  mayActOutside: () => true,
  mayTakeLocks: () => true,
  maySkipWrites: () => true,
  hasCodedTypes: true,
  hasUserOperators: true,
  hasUserCasts: true,
}

/**
 * Functions that are volatile because their result varies or they wait, not because they write. They do not assign an
 * xid.
 */
const volatileButHarmless = new Set(
  `random random_normal gen_random_uuid uuidv4 uuidv7 clock_timestamp timeofday pg_sleep pg_sleep_for pg_sleep_until currval lastval
   pg_is_in_recovery pg_current_wal_lsn pg_current_wal_insert_lsn pg_current_wal_flush_lsn pg_last_wal_receive_lsn
   pg_last_wal_replay_lsn pg_last_xact_replay_timestamp pg_is_wal_replay_paused pg_database_size pg_relation_size
   pg_total_relation_size pg_table_size pg_indexes_size pg_tablespace_size pg_current_xact_id_if_assigned
   txid_current_if_assigned pg_blocking_pids pg_safe_snapshot_blocking_pids pg_lock_status`.split(/\s+/),
)

/**
 * Functions that assign an xid, run or analyze SQL passed to them, or read a value of a type passed to them, even if they
 * are declared STABLE or IMMUTABLE. PostgreSQL also evaluates this pattern.
 */
const writingThough =
  /^(txid_current|pg_current_xact_id|.*_to_xml.*|.*_to_xmlschema|ts_stat|ts_rewrite|pg_export_snapshot|set_config|nextval|setval|pg_input_.*|(domain|array|record|range|multirange)_in|.*_validator)$/

/**
 * Matches functions that run SQL passed to them, change session state, or make writes that are not visible to logical
 * decoding.
 */
const runsSql = [
  '%to\\_xml%',
  '%ts\\_stat%',
  '%ts\\_rewrite%',
  'raw\\_lo%',
  'raw\\_pg\\_notify%',
  'raw\\_setval%',
  'raw\\_setseed',
  'set\\_config',
  'pg\\_import\\_system\\_collations',
]
  .map((pattern) => `p.proname LIKE '${pattern}'`)
  .join(' OR ')

const runningSql = `SELECT pg_catalog.string_agg(p.oid::text, '|') FROM pg_catalog.pg_proc p WHERE ${runsSql}`

/**
 * Lists the built-in functions. They are read only once, because changing their declaration later does not change their
 * behaviour.
 */
const builtinsSql = `
  SELECT p.proname, bool_or(p.provolatile = 'v' OR p.prokind = 'p')::text AS volatile,
    bool_and(p.provolatile = 'i')::text AS immutable
  FROM pg_catalog.pg_proc p WHERE p.oid < 16384 GROUP BY p.proname`

/**
 * Lists the functions added after initdb. Some of the agent's functions replace built-ins and do no more than the
 * originals, so they do not count as user functions (catalog/sql/cdc/publications.sql, catalog/sql/notify, advisory-locks,
 * living-sessions, slots, transaction-ids).
 *
 * Every column has a distinct name, because a client that returns rows as objects would lose duplicates.
 */
const functionsSql = `
  SELECT p.proname,
    bool_or(NOT (p.proname ~ '^(pg_(notify|get_publication_tables|blocking_pids|logical_emit_message|current_wal_.*|(try_)?advisory_.*|.*_backend(_pid)?|.*xact_.*|current_snapshot)|txid_.*|currval|lastval)$'
      AND p.pronamespace = 'pg_catalog'::pg_catalog.regnamespace AND p.proowner = 10))::text AS added,
    bool_or(p.provolatile = 'v' OR p.prokind = 'p')::text AS volatile,
    bool_and(p.pronamespace = 'pg_catalog'::pg_catalog.regnamespace AND p.proowner = 10)::text AS own
  FROM pg_catalog.pg_proc p WHERE p.oid >= 16384 GROUP BY p.proname`

/** Lists all types except the row types of user relations and their array types. */
const typesSql = `
  WITH own AS (
    SELECT t.oid, t.typarray FROM pg_catalog.pg_type t WHERE t.oid >= 16384 AND t.typrelid = 0 AND (t.typelem = 0 OR t.typarray <> 0)
    UNION ALL SELECT t.oid, t.typarray FROM pg_catalog.pg_class c, ${rowOf('pg_type', 'c.reltype')} t WHERE c.oid >= 16384 AND c.relkind = 'c')
  SELECT n.nspname, t.typname,
    (CASE WHEN t.oid < 16384 THEN t.typtype IN ('b', 'r', 'm') AND n.nspname = 'pg_catalog'
         ELSE t.typtype = 'e' OR (t.typtype = 'b' AND t.typelem = 0 AND l.lanname IN ('c', 'internal')) END)::text AS plain
  FROM (SELECT * FROM pg_catalog.pg_type WHERE oid < 16384
        UNION ALL SELECT * FROM pg_catalog.pg_type WHERE oid = ANY (ARRAY(SELECT pg_catalog.unnest(ARRAY[oid, typarray]) FROM own))) t
  CROSS JOIN ${rowOf('pg_namespace', 't.typnamespace')} n
  LEFT JOIN ${rowOf('pg_proc', 't.typinput')} p ON true
  LEFT JOIN pg_catalog.pg_language l ON l.oid = p.prolang`

/**
 * Computes the database-wide flags. Only a superuser can install C and internal functions, and those that implement
 * operators and casts run no SQL, but those of an unknown library may keep state. Any user can build an operator or a domain on a built-in function with side effects.
 */
const flagsSql = (running: string): string => {
  const hasSideEffects = (oid: string): string => `EXISTS (SELECT FROM ${rowOf('pg_proc', `${oid}::pg_catalog.oid`)} f
    WHERE f.provolatile = 'v' AND f.proname <> ALL ('{${[...volatileButHarmless].join(',')}}')
       OR f.proname ~ '${writingThough.source}' OR f.oid::text ~ '^(${running})$')`
  const isCode = (oid: string): string => `(${oid} IN (SELECT oid FROM code) OR ${hasSideEffects(oid)})`
  return `
  WITH code AS (
    SELECT p.oid FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_language l ON l.oid = p.prolang
    WHERE p.oid >= 16384 AND (l.lanname NOT IN ('c', 'internal') OR p.provolatile = 'v'
      OR p.probin !~ '${libraryPattern(statelessLibraries)}')),
  types AS (
    SELECT EXISTS (SELECT FROM pg_catalog.pg_constraint k, pg_catalog.regexp_matches(k.conbin::text, ':funcid (\\d+)', 'g') m
                   WHERE k.contypid > 0 AND (m[1]::pg_catalog.oid >= 16384 OR ${hasSideEffects('m[1]')}))
        OR EXISTS (SELECT FROM pg_catalog.pg_range r WHERE ${isCode('r.rngsubdiff')} OR ${isCode('r.rngcanonical')}) AS coded)
  SELECT (SELECT coded FROM types)::text AS types,
    (EXISTS (SELECT FROM (SELECT * FROM pg_catalog.pg_operator WHERE oid >= 16384 OFFSET 0) o WHERE ${isCode('o.oprcode')}
                OR (SELECT coded FROM types) AND (${isDerivedType('o.oprleft')} OR ${isDerivedType('o.oprright')} OR ${isDerivedType('o.oprresult')}))
      OR EXISTS (SELECT a.amproc::oid FROM pg_catalog.pg_amproc a INTERSECT SELECT oid FROM code))::text AS operators,
    (EXISTS (SELECT FROM (SELECT * FROM pg_catalog.pg_cast WHERE oid >= 16384 OFFSET 0) c WHERE ${isCode('c.castfunc')}))::text AS casts,
    (EXISTS (SELECT FROM pg_catalog.pg_foreign_server))::text AS servers`
}

/** Lists procedures that may end transactions, excluding the agent's instrumented copies. */
const proceduresSql = `
  SELECT p.proname, p.prosrc FROM (SELECT * FROM pg_catalog.pg_proc WHERE oid >= 16384 AND prokind = 'p' OFFSET 0) p,
    ${rowOf('pg_namespace', 'p.pronamespace')} n, ${rowOf('pg_language', 'p.prolang')} l
  WHERE l.lanname = 'plpgsql' AND n.nspname !~ '^(pg_)?allwrite' AND p.prosrc ~* '\\m(commit|rollback|call)\\M'`

/** Returns the names of procedures that end transactions, directly or through the procedures that they call. */
function endingProcedures(rows: readonly (readonly (string | null)[])[]): ReadonlySet<string> {
  const bodies = new Map<string, TransactionControl[]>()
  for (const [name, source] of rows) {
    if (typeof name !== 'string' || typeof source !== 'string') continue
    bodies.set(name, [...(bodies.get(name) ?? []), readTransactionControl(source)])
  }
  return findTransactionEndingProcedures(bodies, lastName)
}

export interface Builtins {
  /** Maps each built-in function name to whether any function of that name is volatile. */
  readonly volatile: ReadonlyMap<string, boolean>
  /** The names whose functions are all IMMUTABLE. */
  readonly immutable: ReadonlySet<string>
  readonly running: string
}

export async function loadBuiltins(query: ContextQuery): Promise<Builtins> {
  const functions = await query(builtinsSql)
  const [running] = await query(runningSql)
  return {
    volatile: new Map(functions.map(([name, isVolatile]) => [name ?? '', isVolatile !== 'false'])),
    immutable: new Set(functions.flatMap(([name, , isImmutable]) => (isImmutable === 'true' ? (name ?? []) : []))),
    running: running?.[0] ?? '0',
  }
}

/** The facts that do not depend on tables. If any type has code, that counts against writes to every table. */
interface Surroundings {
  readonly functions: Pick<
    CatalogFacts,
    'isUserFunctionName' | 'isLargeObjectFunction' | 'isNonVolatileBuiltin' | 'isNodeFunction' | 'endsTransactions'
  >
  readonly isPlainType: CatalogFacts['isPlainType']
  readonly flags: Pick<CatalogFacts, 'hasCodedTypes' | 'hasUserOperators' | 'hasUserCasts'>
  readonly hasForeignServers: boolean
  readonly indirectCalls: readonly (readonly (string | null)[])[]
  /** The data behind `functions` and `flags`, for comparison. */
  readonly source: unknown
  readonly types: readonly (readonly (string | null)[])[]
}

/** Returns true if the functions and flags are unchanged, and no type name that was plain has stopped being so. */
const isAlike = (before: Surroundings, after: Surroundings): boolean =>
  before === after ||
  (isDeepStrictEqual(before.source, after.source) &&
    after.types.every(
      ([schema, name, plain]) =>
        plain === 'true' ||
        !(before.isPlainType(schema ?? '', name ?? '') || before.isPlainType(undefined, name ?? '')),
    ))

async function loadSurroundings(query: ContextQuery, builtins: Builtins): Promise<Surroundings> {
  const userFunctions = new Set<string>()
  const volatile = new Map(builtins.volatile)
  const overloaded = new Set<string>()
  for (const [name, user, isVolatile, own] of await query(functionsSql)) {
    if (typeof name !== 'string') continue
    if (user !== 'false') userFunctions.add(name)
    if (own !== 'true') overloaded.add(name)
    volatile.set(name, isVolatile !== 'false' || volatile.get(name) === true)
  }
  const nonVolatile = new Set<string>()
  for (const [name, isVolatile] of volatile) {
    if ((!isVolatile && !writingThough.test(name)) || volatileButHarmless.has(name)) nonVolatile.add(name)
  }
  const types = await query(typesSql)
  const ending = endingProcedures(await query(proceduresSql))
  const [flags] = await query(flagsSql(builtins.running))
  const hasCodedTypes = flags?.[0] !== 'false'
  if (hasCodedTypes) for (const [, name, plain] of types) if (plain !== 'true') userFunctions.add(name ?? '')
  return {
    functions: {
      // The name of every array type begins with an underscore. `types` omits those of tables.
      isUserFunctionName: (name) => userFunctions.has(name) || (hasCodedTypes && name.startsWith('_')),
      isLargeObjectFunction: (name) =>
        /^lo(?:_|read$|write$)/.test(name) && volatile.has(name) && !overloaded.has(name),
      isNonVolatileBuiltin: (name) => nonVolatile.has(name),
      isNodeFunction: (name) =>
        nonVolatile.has(name) && !userFunctions.has(name) && !isPortableBuiltin(name, builtins.immutable.has(name)),
      endsTransactions: (name) => ending.has(name),
    },
    isPlainType: namedLookup(types),
    source: [userFunctions, nonVolatile, ending, flags],
    types,
    flags: {
      hasCodedTypes,
      hasUserOperators: flags?.[1] !== 'false',
      hasUserCasts: flags?.[2] !== 'false',
    },
    hasForeignServers: flags?.[3] !== 'false',
    indirectCalls: await query(indirectCallsSql),
  }
}

/** Reads the catalog of the database that `query` is connected to. Errors from `query` propagate. */
export const loadCatalogFacts = (query: ContextQuery, builtins: Builtins): Promise<CatalogFacts> =>
  createContextReader(query, builtins)(allChanged)

export interface ReadContext extends CatalogFacts {
  /**
   * True if classifications made with the previous context are still valid: they are the same as new ones, or more
   * conservative.
   */
  readonly alike: boolean
}

/** Returns a function that reads the context incrementally. Each context is valid until the next one is read. */
export function createContextReader(
  query: ContextQuery,
  builtins: Builtins,
): (changes: SchemaChanges) => Promise<ReadContext> {
  let hasCodedTypes = false
  const createRelationReader = () =>
    createTableQueryCache(
      query,
      (which) => relationsSql(builtins.running, hasCodedTypes, which),
      ([oid]) => Number(oid),
    )
  let readRelations = createRelationReader()
  const relations = createNamedRelations()
  const indexFunctions = createFunctionIndexer()
  let functions: UserFunctions = indexFunctions([])
  let known: Surroundings | undefined
  return async (changes) => {
    const before = known
    known = undefined
    const around = before !== undefined && !changes.surroundings ? before : await loadSurroundings(query, builtins)
    if (around !== before) functions = indexFunctions(await query(definitionsSql))
    const typesChanged = hasCodedTypes !== around.flags.hasCodedTypes
    hasCodedTypes = around.flags.hasCodedTypes
    if (typesChanged) readRelations = createRelationReader()
    const toRead = before === undefined || typesChanged ? 'all' : changes.relations
    const rows = await readRelations(toRead)
    const changed = toRead === 'all' ? relations.differing(rows) : toRead
    const alike = relations.update(rows, changed)
    // A table's row type or array type may shadow another type.
    const hides = (oid: number): boolean =>
      (rows.get(oid) ?? []).some(([, , name, , , , array]) =>
        [name, array].some((type) => before?.isPlainType(undefined, type ?? '')),
      )
    known = around
    const facts: ReadContext = {
      ...around.functions,
      ...around.flags,
      ...createReachFinder({ ...around, functions, relations }),
      alike: alike && before !== undefined && isAlike(before, around) && ![...changed].some(hides),
      isPlainRelation: (schema, name) => relations.isReadable(schema, name),
      isPlainTarget: (schema, name) => !around.flags.hasCodedTypes && relations.isWritable(schema, name),
      isSystemRelation: (name) => relations.isSystem(name),
      isSequence: (schema, name) => relations.isSequence(schema, name),
      isNodeRelation: (schema, name) => relations.isOfNode(schema, name),
      isPlainType: (schema, name) => !relations.hasType(schema, name) && around.isPlainType(schema, name),
    }
    // Any variable, argument or column of such a type would run its code.
    if (around.flags.hasCodedTypes) return facts
    const effectsOf = createEffectsProver({
      facts,
      functions,
      isVolatileBuiltin: (name) => builtins.volatile.get(name) === true || writingThough.test(name),
      targets: (schema, name) => relations.targets(schema, name),
    })
    return { ...facts, effectsOf }
  }
}

/**
 * Builds a lookup from (schema, name, plain) rows. An unqualified name is plain only if every object of that name is
 * plain.
 */
function namedLookup(
  rows: readonly (readonly (string | null)[])[],
): (schema: string | undefined, name: string) => boolean {
  const qualified = new Set<string>()
  const anywhere = new Map<string, boolean>()
  // A NUL cannot be part of a name.
  for (const [schema, name, plain] of rows) {
    if (typeof schema !== 'string' || typeof name !== 'string') continue
    if (plain === 'true') qualified.add(`${schema}\0${name}`)
    anywhere.set(name, (anywhere.get(name) ?? true) && plain === 'true')
  }
  return (schema, name) => (schema === undefined ? anywhere.get(name) === true : qualified.has(`${schema}\0${name}`))
}
