/**
 * Looks up, by name, whether a statement can read or write a relation without running user code.
 *
 * @module
 */
import { isDeepStrictEqual } from 'node:util'
import { dependencies, dependents, rowOf, rowsOf } from '../catalog/lookups.ts'
import { firstUnpinnedOid } from './contract.ts'
import type { TableRows, RelationFilter } from '../catalog/table-query-cache.ts'

/** Matches a call of nextval() in a stored expression. */
const nextval = ':funcid 1574 '
const setConfig = ':funcid 2078 '

const columnOf = (relation: string, number: string): string =>
  rowsOf('pg_attribute', 'attrelid', `${relation} AND attnum = ${number}`)

/**
 * Returns a condition that the type is a domain, composite, range or multirange type that is not built in, or an array of
 * one. The input of such a value may run the code of any domain or range type. The domains of information_schema count,
 * because they can be altered.
 */
export const isDerivedType = (oid: string): string => `(${oid} >= ${firstUnpinnedOid} AND EXISTS (
  SELECT FROM ${rowOf('pg_type', oid)} derived LEFT JOIN ${rowOf('pg_type', 'derived.typelem')} element ON true
   WHERE derived.typtype NOT IN ('b', 'e') OR element.typtype NOT IN ('b', 'e')))`

/** The fixed OIDs in pg_language. */
const languages = { internal: 12, c: 13, sql: 14 } as const

const isImmutableCode = (routine: string): string => `${routine}.oid >= 16384 AND ${routine}.provolatile = 'i'
  AND ${routine}.prolang NOT IN (${languages.internal}, ${languages.c})`

/**
 * Selects the tables for which planning a query runs user code. The planner evaluates immutable calls without a column
 * among their arguments. In a stored expression, the arguments end at `) :location` or `<> :location`.
 * It also expands argument defaults and SQL functions, so any mention of such code in those counts as a call.
 */
const foldingTablesSql = (which: RelationFilter): string => `
  SELECT e.relation FROM (
    SELECT indrelid, pg_catalog.concat(indexprs, indpred) FROM pg_catalog.pg_index WHERE ${which('indrelid')}
    UNION ALL SELECT conrelid, conbin::text FROM pg_catalog.pg_constraint WHERE ${which('conrelid')}
    UNION ALL SELECT stxrelid, stxexprs::text FROM pg_catalog.pg_statistic_ext WHERE ${which('stxrelid')}
    UNION ALL SELECT partrelid, partexprs::text FROM pg_catalog.pg_partitioned_table WHERE ${which('partrelid')}
    ) e (relation, tree),
    pg_catalog.regexp_matches(e.tree, 'funcid (\\d+) ', 'g') m, ${rowOf('pg_proc', 'm[1]::oid')} p
  WHERE CASE WHEN p.oid < 16384 THEN false
    WHEN ${isImmutableCode('p')}
      AND pg_catalog.replace(e.tree, '{VAR ', '|') ~ ('funcid ' || m[1] || ' [^|]*[)>] :location') THEN true
    ELSE EXISTS (SELECT FROM pg_catalog.pg_proc g WHERE ${isImmutableCode('g')} AND g.oid <> p.oid
      AND g.pronamespace IS DISTINCT FROM pg_catalog.to_regnamespace('allwrite')
      AND (pg_catalog.strpos(pg_catalog.concat(p.proargdefaults, p.prosqlbody), 'funcid ' || g.oid || ' ') > 0
        OR p.prolang = ${languages.sql}
          AND pg_catalog.strpos(pg_catalog.lower(p.prosrc), pg_catalog.lower(g.proname)) > 0)) END`

/** The bits of `pg_trigger.tgtype`. */
const triggerType = { beforeRow: 3, delete: 8, update: 16 } as const

const beforeTriggersSql = `
  SELECT pg_catalog.json_agg(pg_catalog.json_build_array(g.tgfoid::int8, g.tgtype & ${triggerType.delete} <> 0) ORDER BY g.oid)::text
  FROM ${rowsOf('pg_trigger', 'tgrelid', 'c.oid')} g
  WHERE c.oid >= 16384 AND g.tgtype & ${triggerType.beforeRow} = ${triggerType.beforeRow} AND g.tgtype & ${triggerType.delete | triggerType.update} <> 0`

/** Describes the rules and policies of the relation `c` as JSON. A view's query is a rule. */
const rulesSql = `
  SELECT pg_catalog.json_build_object(
    'functions', coalesce(pg_catalog.array_agg(DISTINCT d.refobjid::int8) FILTER (WHERE d.refclassid = 'pg_catalog.pg_proc'::pg_catalog.regclass), '{}'),
    'relations', coalesce(pg_catalog.array_agg(DISTINCT d.refobjid::int8) FILTER (WHERE d.refclassid = 'pg_catalog.pg_class'::pg_catalog.regclass), '{}'),
    'takesLocks', coalesce(bool_or(x.locks), false), 'setsConfig', coalesce(bool_or(x.sets), false))::text
  FROM (SELECT 'pg_catalog.pg_rewrite'::pg_catalog.regclass::oid, w.oid, pg_catalog.strpos(w.ev_action::text, ':hasForUpdate true') > 0,
               pg_catalog.strpos(w.ev_action::text, '${setConfig}') > 0
          FROM pg_catalog.pg_rewrite w WHERE w.ev_class = c.oid AND c.relkind <> 'm'
        UNION ALL SELECT 'pg_catalog.pg_policy'::pg_catalog.regclass, l.oid, false,
               pg_catalog.strpos(pg_catalog.concat(l.polqual, l.polwithcheck), '${setConfig}') > 0
          FROM pg_catalog.pg_policy l WHERE l.polrelid = c.oid
        OFFSET 0) x (class, oid, locks, sets), ${dependencies('x.class', 'x.oid')} d`

/**
 * Returns a query with these columns for each relation: OID, schema, name, whether it is plain to read, whether it is
 * plain to write apart from user functions (if applicable), the relations that are written with it, the name of its array
 * type, the functions and sequences of {@link NamedRelation} as JSON, `showsOid`, `folds`, `checked`, `isForeign`, `rules`,
 * `beforeTriggers` and `isSequence`.
 *
 * Plain to read: a table, materialized view, sequence or TOAST table that is not temporary, without row security and without a foreign table
 * among its partitions or children. Also a view created by initdb, or the agent's replacement for one
 * (features/sequences/views.sql). Only a view's rules affect SELECT. If a type has code, no column may have a derived type:
 * PostgreSQL converts a literal or parameter to the type of the column that it meets, without the query naming that type.
 *
 * Plain to write: no triggers other than internal constraint triggers, no rules, no policies, and no user function in a
 * default, CHECK, index or partition key. The same must be true of its partitions and child tables, and of tables that
 * a foreign key action writes.
 *
 * Expressions are read in their stored form, because pg_get_expr() locks the table. It would wait for an open schema
 * change on this node, which in turn waits for the position that this query runs for.
 *
 * @param running the OIDs, separated by |, of built-in functions that run SQL passed to them. The catalogs record no
 * dependencies on built-ins.
 * @param hasCodedTypes see `CatalogFacts`
 */
export const relationsSql = (running: string, hasCodedTypes: boolean, which: RelationFilter): string => `
  WITH RECURSIVE above_foreign AS (
    SELECT i.inhparent AS oid FROM pg_catalog.pg_foreign_table f, ${rowsOf('pg_inherits', 'inhrelid', 'f.ftrelid')} i
    UNION
    SELECT i.inhparent FROM pg_catalog.pg_inherits i JOIN above_foreign a ON a.oid = i.inhrelid),
  part AS (
    SELECT 'pg_catalog.pg_attrdef'::pg_catalog.regclass::oid AS class, oid, adrelid AS relation, adbin::text AS tree FROM pg_catalog.pg_attrdef WHERE ${which('adrelid')}
    UNION ALL SELECT 'pg_catalog.pg_constraint'::pg_catalog.regclass, oid, conrelid, conbin::text FROM pg_catalog.pg_constraint WHERE conrelid <> 0 AND ${which('conrelid')}
    UNION ALL SELECT 'pg_catalog.pg_class'::pg_catalog.regclass, indexrelid, indrelid, NULL FROM pg_catalog.pg_index WHERE ${which('indrelid')}
    UNION ALL SELECT 'pg_catalog.pg_class'::pg_catalog.regclass, partrelid, partrelid, NULL FROM pg_catalog.pg_partitioned_table WHERE ${which('partrelid')}
    UNION ALL SELECT 'pg_catalog.pg_trigger'::pg_catalog.regclass, oid, tgrelid, tgqual::text FROM pg_catalog.pg_trigger WHERE NOT tgisinternal AND ${which('tgrelid')}),
  domain_default AS (
    SELECT a.attrelid AS relation, a.attname, t.typdefaultbin::text AS tree FROM pg_catalog.pg_attribute a, ${rowOf('pg_type', 'a.atttypid')} t
      WHERE ${which('a.attrelid')} AND a.atttypid >= 16384 AND t.typdefaultbin IS NOT NULL),
  coded AS (
    SELECT t.tgrelid AS oid FROM pg_catalog.pg_trigger t WHERE NOT t.tgisinternal AND (t.tgfoid < 16384 OR t.tgdeferrable) AND ${which('t.tgrelid')}
    -- The fast capture call would not check what this trigger has observed (catalog/sql/capture/index-writes.sql).
    UNION SELECT t.tgrelid FROM pg_catalog.pg_trigger t WHERE t.tgname = '~allwrite_settings' AND ${which('t.tgrelid')}
    UNION SELECT w.ev_class FROM pg_catalog.pg_rewrite w WHERE ${which('w.ev_class')}
    UNION SELECT l.polrelid FROM pg_catalog.pg_policy l WHERE ${which('l.polrelid')}
    -- A column without a default has its domain's.
    UNION SELECT e.relation FROM domain_default e
      WHERE EXISTS (SELECT FROM pg_catalog.regexp_matches(e.tree, ':(?:op)?funcid (\\d+)', 'g') m WHERE m[1]::oid >= 16384 OR m[1] ~ '^(${running})$')
    UNION SELECT e.relation FROM part e WHERE e.tree ~ ':funcid (${running}) '),
  calls AS (
    SELECT e.relation, pg_catalog.json_agg(DISTINCT d.refobjid::int8)::text AS list FROM part e, ${dependencies('e.class', 'e.oid')} d
      WHERE d.refclassid = 'pg_catalog.pg_proc'::pg_catalog.regclass AND d.refobjid >= 16384 GROUP BY e.relation),
  allocated (relation, attname, sequence) AS (
    SELECT f.adrelid, a.attname, d.refobjid FROM pg_catalog.pg_attrdef f, ${dependencies("'pg_catalog.pg_attrdef'::pg_catalog.regclass", 'f.oid')} d,
      ${columnOf('f.adrelid', 'f.adnum')} a
      WHERE ${which('f.adrelid')} AND f.adbin::text ~ '${nextval}' AND d.refclassid = 'pg_catalog.pg_class'::pg_catalog.regclass AND d.refobjid <> f.adrelid
    UNION SELECT t.oid, a.attname, d.objid FROM pg_catalog.pg_class t, ${dependents("'pg_catalog.pg_class'::pg_catalog.regclass", 't.oid')} d,
      ${columnOf('t.oid', 'd.refobjsubid')} a
      WHERE ${which('t.oid')} AND t.relkind IN ('r', 'p') AND d.classid = 'pg_catalog.pg_class'::pg_catalog.regclass AND d.deptype = 'i' AND a.attidentity <> ''
    -- A partition uses the identity sequence of its root.
    UNION SELECT t.oid, a.attname, 0 FROM pg_catalog.pg_class t, ${rowsOf('pg_attribute', 'attrelid', 't.oid')} a
      WHERE ${which('t.oid')} AND t.relispartition AND a.attidentity <> ''
    UNION SELECT e.relation, e.attname, 0 FROM domain_default e WHERE e.tree ~ '${nextval}'
    -- The argument of nextval() is computed, or the call is not in a default.
    UNION SELECT e.relation, NULL, 0 FROM part e
      WHERE e.tree ~ '${nextval}' AND (e.class <> 'pg_catalog.pg_attrdef'::pg_catalog.regclass OR e.tree ~ '${nextval}[^{]*[{](?!CONST)')),
  allocations AS (SELECT relation, pg_catalog.json_agg(pg_catalog.json_build_array(attname, sequence::int8) ORDER BY attname, sequence)::text AS list FROM allocated GROUP BY relation),
  edge (written, also) AS (
    SELECT inhparent, inhrelid FROM pg_catalog.pg_inherits WHERE ${which('inhparent')}
    UNION SELECT k.confrelid, k.conrelid FROM pg_catalog.pg_class t, ${dependents("'pg_catalog.pg_class'::pg_catalog.regclass", 't.oid')} d,
      ${rowOf('pg_constraint', 'd.objid')} k
      WHERE ${which('t.oid')} AND t.relkind IN ('r', 'p') AND d.refobjid = k.confrelid AND d.classid = 'pg_catalog.pg_constraint'::pg_catalog.regclass
        AND k.contype = 'f' AND (k.confdeltype IN ('c', 'n', 'd') OR k.confupdtype IN ('c', 'n', 'd'))),
  edges AS (SELECT written, pg_catalog.string_agg(also::text, ' ') AS also FROM edge GROUP BY written)
  SELECT c.oid::text, n.nspname, c.relname,
    (CASE WHEN c.relpersistence = 't' THEN false
         WHEN ${hasCodedTypes} AND EXISTS (SELECT FROM ${rowsOf('pg_attribute', 'attrelid', 'c.oid')} f WHERE ${isDerivedType('f.atttypid')}) THEN false
         WHEN c.oid < 16384 OR n.nspname = 'pg_catalog' OR n.nspname = 'allwrite' AND c.relname IN ('activity', 'sessions') THEN c.relkind IN ('r', 'v', 't')
         ELSE c.relkind IN ('r', 'p', 'm', 'S', 't') AND NOT c.relrowsecurity
              AND c.oid NOT IN (SELECT l.polrelid FROM pg_catalog.pg_policy l)
              AND c.oid NOT IN (SELECT a.oid FROM above_foreign a) END)::text AS readable,
    CASE WHEN c.relkind NOT IN ('t', 'S')
         THEN (c.oid >= 16384 AND c.relkind IN ('r', 'p') AND NOT c.relrowsecurity AND c.oid NOT IN (SELECT oid FROM coded))::text END AS writable,
    e.also, a.typname, calls.list AS functions, allocations.list AS sequences,
    (c.oid IN (SELECT p.relation FROM part p WHERE p.tree LIKE '%:varattno -%'))::text AS shows_oid,
    (c.oid IN (${foldingTablesSql(which)}))::text AS folds,
    (SELECT pg_catalog.json_agg(DISTINCT g.tgconstrrelid::int8)::text FROM ${rowsOf('pg_trigger', 'tgrelid', 'c.oid')} g
      WHERE g.tgconstrrelid <> 0) AS checked,
    (c.relkind = 'f')::text AS is_foreign,
    CASE WHEN c.oid >= 16384 AND (c.relhasrules OR c.relrowsecurity) AND n.nspname NOT IN ('pg_catalog', 'allwrite') THEN (${rulesSql}) END AS rules,
    (${beforeTriggersSql}) AS before_triggers, (c.relkind = 'S')::text AS is_sequence
  FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
  LEFT JOIN edges e ON e.written = c.oid LEFT JOIN calls ON calls.relation = c.oid LEFT JOIN allocations ON allocations.relation = c.oid
  LEFT JOIN pg_catalog.pg_type t ON t.oid = c.reltype AND c.oid >= 16384 LEFT JOIN pg_catalog.pg_type a ON a.oid = t.typarray
  WHERE c.relkind NOT IN ('i', 'I', 'c') AND ${which('c.oid')}`

export interface NamedRelation {
  readonly oid: number
  readonly schema: string
  readonly name: string
  readonly readable: boolean
  /** True if a write runs no user code except `functions`. Undefined if statements cannot write to the relation by name. */
  readonly writable: boolean | undefined
  readonly also: readonly number[]
  readonly arrayType: string | undefined
  /** The OIDs of the user functions in its triggers, defaults, CHECKs, indexes and partition key. */
  readonly functions: readonly number[]
  /** The sequences of its defaults. The column is null if any write may allocate a value, and the OID is 0 if it is unknown. */
  readonly sequences: readonly (readonly [column: string | null, oid: number])[]
  /** True if one of its expressions, such as a virtual generated column, uses `tableoid`. */
  readonly showsOid: boolean
  /** True if planning a query of it, or of its parent, may run user code. */
  readonly folds: boolean
  /** The tables that the checks of its foreign keys query, in either direction. */
  readonly checked: readonly number[]
  readonly isForeign: boolean
  readonly isSequence: boolean
  /** Its row triggers that fire before an UPDATE or DELETE. */
  readonly beforeTriggers: readonly (readonly [routine: number, isOnDelete: boolean])[]
  /** The OIDs of the objects that its rules and policies use, and whether one has a locking clause or calls set_config(). */
  readonly rules: {
    readonly functions: readonly number[]
    readonly relations: readonly number[]
    readonly takesLocks: boolean
    readonly setsConfig: boolean
  }
}

const noRules: NamedRelation['rules'] = { functions: [], relations: [], takesLocks: false, setsConfig: false }

const relationOf = ([
  oid,
  schema,
  name,
  readable,
  writable,
  also,
  arrayType,
  functions,
  sequences,
  showsOid,
  folds,
  checked,
  isForeign,
  rules,
  beforeTriggers,
  isSequence,
]: readonly (string | null)[]): NamedRelation => ({
  oid: Number(oid),
  schema: schema ?? '',
  name: name ?? '',
  readable: readable === 'true',
  writable: writable == null ? undefined : writable === 'true',
  also: also == null ? [] : also.split(' ').map(Number),
  arrayType: arrayType ?? undefined,
  functions: JSON.parse(functions ?? '[]') as NamedRelation['functions'],
  sequences: JSON.parse(sequences ?? '[]') as NamedRelation['sequences'],
  showsOid: showsOid === 'true',
  folds: folds === 'true',
  checked: JSON.parse(checked ?? '[]') as NamedRelation['checked'],
  isForeign: isForeign === 'true',
  isSequence: isSequence === 'true',
  beforeTriggers: JSON.parse(beforeTriggers ?? '[]') as NamedRelation['beforeTriggers'],
  rules: rules == null ? noRules : (JSON.parse(rules) as NamedRelation['rules']),
})

const isOfNode = ({ oid, schema, writable, showsOid }: NamedRelation): boolean =>
  oid < 16_384 || writable === undefined || schema === 'pg_catalog' || schema === 'allwrite' || showsOid

const areSequences = (relations: readonly NamedRelation[]): boolean =>
  relations.length > 0 && relations.every(({ isSequence }) => isSequence)

/** Returns true if one of the relations or of their children folds. `also` has more tables, which errs on the safe side. */
function anyFolds(oids: readonly number[], byOid: ReadonlyMap<number, NamedRelation>): boolean {
  const reached = new Set(oids)
  for (const oid of reached) {
    const relation = byOid.get(oid)
    if (relation?.folds) return true
    for (const child of relation?.also ?? []) reached.add(child)
  }
  return false
}

/** Creates an index of relations by name. A lookup without a schema considers every relation of that name. */
export function createNamedRelations() {
  const byOid = new Map<number, NamedRelation>()
  const byName = new Map<string, Set<NamedRelation>>()
  const arrayTypes = new Map<string, Set<NamedRelation>>()
  const folding = new Set<number>()

  const folds = (oids: readonly number[]): boolean => folding.size > 0 && anyFolds(oids, byOid)
  const isRead = ({ oid, readable }: NamedRelation): boolean => readable && !folds([oid])
  /** The agent rewrites a query of a sequence, which it cannot do if the name may be that of a table. */
  const areRead = (bearers: readonly NamedRelation[]): boolean =>
    bearers.every((relation) => isRead(relation) && relation.isSequence === bearers[0]?.isSequence)
  const isTarget = ({ oid, writable, checked }: NamedRelation): boolean =>
    writable === true && !folds([oid, ...checked])
  const enter = (names: Map<string, Set<NamedRelation>>, name: string, relation: NamedRelation): void => {
    const bearers = names.get(name)
    if (bearers === undefined) names.set(name, new Set([relation]))
    else bearers.add(relation)
  }
  const leave = (names: Map<string, Set<NamedRelation>>, name: string, relation: NamedRelation): void => {
    const bearers = names.get(name)
    bearers?.delete(relation)
    if (bearers?.size === 0) names.delete(name)
  }
  const forget = (oid: number): void => {
    const relation = byOid.get(oid)
    if (relation === undefined) return
    byOid.delete(oid)
    folding.delete(oid)
    leave(byName, relation.name, relation)
    if (relation.arrayType !== undefined) leave(arrayTypes, relation.arrayType, relation)
  }
  const bearersOf = (schema: string | undefined, name: string): NamedRelation[] =>
    [...(byName.get(name) ?? [])].filter((relation) => schema === undefined || relation.schema === schema)

  const isWritten = (relation: NamedRelation, seen: Set<number>): boolean => {
    if (!isTarget(relation) || relation.functions.length > 0) return false
    seen.add(relation.oid)
    return relation.also.every((oid) => {
      const also = byOid.get(oid)
      // Dropping a child table does not lock its parent, so the parent's entry may still list the child.
      return also === undefined || seen.has(oid) || isWritten(also, seen)
    })
  }

  /**
   * Returns whether the relation's name is plain to read, plain to write and the same on all nodes, first qualified and then unqualified.
   * @param unused the result if no relation has the name
   */
  const allowed = ({ schema, name }: NamedRelation, unused: boolean): readonly boolean[] =>
    [schema, undefined].flatMap((where) => {
      const bearers = bearersOf(where, name)
      if (bearers.length === 0) return [unused, unused, unused]
      const written = bearers.filter(({ writable }) => writable !== undefined)
      return [areRead(bearers), written.every((relation) => isWritten(relation, new Set())), !bearers.some(isOfNode)]
    })

  return {
    /** Returns the relations whose rows differ from those of the last update. */
    differing: (rows: TableRows<readonly (string | null)[]>): ReadonlySet<number> =>
      new Set(
        [...byOid.keys(), ...rows.keys()].filter(
          (oid) => !isDeepStrictEqual(byOid.get(oid), rows.get(oid)?.map(relationOf)[0]),
        ),
      ),
    /**
     * @returns true if every existing name that was plain still is. Earlier classifications are then the same as new
     * ones, or more conservative.
     */
    update(rows: TableRows<readonly (string | null)[]>, changes: ReadonlySet<number>): boolean {
      const known = [...changes]
        .flatMap((oid) => [...(rows.get(oid) ?? []).map(relationOf), byOid.get(oid) ?? []].flat())
        .filter(({ name }) => byName.has(name))
        .map((relation) => ({ relation, before: allowed(relation, false) }))
      for (const oid of changes) forget(oid)
      for (const oid of changes) {
        const row = rows.get(oid)?.[0]
        if (row === undefined) continue
        const relation = relationOf(row)
        byOid.set(oid, relation)
        if (relation.folds) folding.add(oid)
        enter(byName, relation.name, relation)
        if (relation.arrayType !== undefined) enter(arrayTypes, relation.arrayType, relation)
      }
      // If no relation has a name any more, the server rejects the statement.
      return known.every(
        ({ relation, before }) =>
          !relation.folds && allowed(relation, true).every((is, i) => is || before[i] === false),
      )
    },
    isReadable(schema: string | undefined, name: string): boolean {
      const bearers = bearersOf(schema, name)
      return bearers.length > 0 && areRead(bearers)
    },
    isWritable(schema: string | undefined, name: string): boolean {
      const bearers = bearersOf(schema, name).filter(({ writable }) => writable !== undefined)
      return bearers.length > 0 && bearers.every((relation) => isWritten(relation, new Set()))
    },
    /**
     * Returns the tables that a write to this name may reach without user code. Returns undefined if one of them may run
     * code other than its `functions`.
     */
    targets(schema: string | undefined, name: string): readonly NamedRelation[] | undefined {
      const reached = new Set(bearersOf(schema, name).filter(({ writable }) => writable !== undefined))
      for (const relation of reached) {
        if (!isTarget(relation)) return undefined
        for (const also of relation.also.flatMap((oid) => byOid.get(oid) ?? [])) reached.add(also)
      }
      return reached.size === 0 ? undefined : [...reached]
    },
    named: (name: string): readonly NamedRelation[] => bearersOf(undefined, name),
    withOid: (oid: number): NamedRelation | undefined => byOid.get(oid),
    isOfNode: (schema: string | undefined, name: string): boolean => bearersOf(schema, name).some(isOfNode),
    isSequence: (schema: string | undefined, name: string): boolean => areSequences(bearersOf(schema, name)),
    isSystem: (name: string): boolean => bearersOf('pg_catalog', name).length > 0,
    /** Returns true if the name is a relation's row type or its array type. */
    hasType: (schema: string | undefined, name: string): boolean =>
      [...(byName.get(name) ?? []), ...(arrayTypes.get(name) ?? [])].some(
        (relation) => relation.arrayType !== undefined && (schema === undefined || relation.schema === schema),
      ),
  }
}
