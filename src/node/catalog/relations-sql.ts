/**
 * The catalog query of {@link loadRelations}: all tables, unique indexes and foreign keys as one JSON text, so that they
 * come from one snapshot and need no type parsers.
 *
 * Source: PostgreSQL documentation, "System Catalogs": pg_class, pg_attribute, pg_index, pg_constraint, pg_collation.
 *
 * @module
 */
import { containedTypes, rowOf, rowsOf } from './lookups.ts'
import { firstDerivedType, namingTypes, tidTypes } from './object-identifiers.ts'

/** Uses a subquery, because a join would read all of the roughly one thousand collations. */
const isDeterministic = (collation: string): string =>
  `coalesce((select co.collisdeterministic from pg_catalog.pg_collation co where co.oid = ${collation}), true)`

const schemaOf = (relation: string): string =>
  `(select n.nspname from pg_catalog.pg_namespace n where n.oid = ${relation}.relnamespace)`

/** Selects the topmost partitioned ancestor of a table or index, or the relation itself. */
const rootOf = (oid: string): string => rowOf('pg_class', `coalesce(pg_catalog.pg_partition_root(${oid})::oid, ${oid})`)

const isKept = (table: string): string => `${table}.relkind in ('r', 'p') and ${table}.relpersistence <> 't'
  and ${schemaOf(table)} not in ('pg_catalog', 'information_schema', 'pg_toast')`

const columnName = (table: string, number: string): string =>
  `(select a.attname from pg_catalog.pg_attribute a where a.attrelid = ${table} and a.attnum = ${number})`

const columnNames = (table: string, numbers: string): string =>
  `(select json_agg(${columnName(table, 'p.attnum')} order by p.n) from unnest(${numbers}) with ordinality as p (attnum, n))`

const columnsSql = `
  select coalesce(json_agg(json_build_object(
    'name', a.attname, 'typeSchema', tn.nspname, 'typeName', t.typname, 'isEnum', t.typtype = 'e',
    'deterministic', ${isDeterministic('a.attcollation')}, 'generated', a.attgenerated) order by a.attnum), '[]')
  from pg_catalog.pg_attribute a, ${rowOf('pg_type', 'pg_catalog.pg_basetype(a.atttypid)')} t, ${rowOf('pg_namespace', 't.typnamespace')} tn
  where a.attrelid = r.oid and a.attnum > 0 and not a.attisdropped`

const typesContaining = (types: readonly number[]): string => `
  select json_agg(a.atttypid::int8) from pg_catalog.pg_attribute a
  where a.attrelid = r.oid and case when a.atttypid >= ${firstDerivedType}
    then ${containedTypes('array[a.atttypid]')} && '{${types.join()}}' end`

const tablesSql = `
  select coalesce(json_agg(json_build_object(
    'oid', r.oid::int8, 'schema', r.nspname, 'name', r.relname, 'rootSchema', ${schemaOf('root')}, 'rootName', root.relname,
    'partitioned', r.relkind = 'p', 'indexed', r.relhasindex, 'identity', r.relreplident,
    'namingTypes', (${typesContaining(namingTypes)}), 'tidTypes', (${typesContaining(tidTypes)}),
    'inherits', not r.relispartition and exists (select from pg_catalog.pg_inherits h where h.inhrelid = r.oid), 'columns', (${columnsSql}))
    order by r.nspname, r.relname), '[]')
  from relation r, ${rootOf('r.oid')} root`

const indexColumnsSql = `
  select json_agg(json_build_object(
    'name', ${columnName('i.indrelid', 'i.indkey[k.n]')},
    'deterministic', ${isDeterministic('i.indcollation[k.n]')}, 'builtin', op.opcnamespace = 'pg_catalog'::regnamespace) order by k.n)
  from generate_series(0, i.indnkeyatts - 1) as k (n), ${rowOf('pg_opclass', 'i.indclass[k.n]')} op`

const indexesSql = `
  select coalesce(json_agg(json_build_object(
    'relation', i.indrelid::int8, 'oid', i.indexrelid::int8, 'rootOid', root.oid::int8,
    'schema', ${schemaOf('root')}, 'name', root.relname, 'primary', i.indisprimary, 'unique', i.indisunique,
    'exclusion', i.indisexclusion, 'btree', am.amname = 'btree', 'expressions', i.indexprs is not null,
    'partial', i.indpred is not null, 'immediate', i.indimmediate, 'nullsNotDistinct', i.indnullsnotdistinct,
    'identity', i.indisreplident, 'columns', (${indexColumnsSql}))
    order by i.indisprimary desc, ${schemaOf('root')}, root.relname), '[]')
  from relation r, ${rowsOf('pg_index', 'indrelid', 'r.oid')} i, ${rowOf('pg_class', 'i.indexrelid')} ic, ${rowOf('pg_am', 'ic.relam')} am,
    ${rootOf('i.indexrelid')} root
  where i.indislive and (i.indisunique or i.indisexclusion)`

const foreignKeysSql = `
  select coalesce(json_agg(json_build_object(
    'relation', k.conrelid::int8, 'name', k.conname, 'index', k.conindid::int8, 'tableSchema', ${schemaOf('root')}, 'tableName', root.relname,
    'columns', ${columnNames('k.conrelid', 'k.conkey')}, 'referenced', ${columnNames('k.confrelid', 'k.confkey')})
    order by k.conname, k.oid), '[]')
  from relation r, ${rowsOf('pg_constraint', 'conrelid', 'r.oid')} k, ${rowOf('pg_class', 'k.confrelid')} f, ${rootOf('f.oid')} root
  where k.contype = 'f' and ${isKept('f')}`

/**
 * Builds a query that returns one row with one text column. Everything is looked up per table (lookups.ts).
 * @param which a condition on the table `r` that selects the tables to read
 */
const readingSql = (which: string): string => `
  with relation as materialized (
    select r.oid, ${schemaOf('r')} as nspname, r.relname, r.relkind, r.relreplident, r.relhasindex, r.relispartition
    from pg_catalog.pg_class r where ${which} and ${isKept('r')})
  select json_build_object('relations', (${tablesSql}), 'indexes', (${indexesSql}), 'foreignKeys', (${foreignKeysSql}))::text as catalog`

/** Reads all tables. */
export const relationsSql = readingSql('true')

/** Reads the tables whose OIDs, or those of whose indexes, are in `$1`. Uses only index lookups. */
export const someRelationsSql = readingSql(`r.oid = any (array(
  select unnest ($1::oid[]) union select i.indrelid from pg_catalog.pg_index i where i.indexrelid = any ($1::oid[])))`)
