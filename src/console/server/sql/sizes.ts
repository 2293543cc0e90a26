/**
 * The Tables page: the sizes of a database and of its largest tables, on one node.
 *
 * @module
 */
import type { Sizes } from '../../api.ts'
import type { SqlIdentity } from '../access/authenticator.ts'
import type { Connections } from './connections.ts'

const tablesMax = 200

// The size functions would wait for DDL on a table. Such a table gets the size that the last VACUUM or ANALYZE found.
const sizesSql = `
  WITH locked AS MATERIALIZED (
    SELECT coalesce(i.indrelid, l.relation) AS oid FROM pg_lock_status() l LEFT JOIN pg_index i ON i.indexrelid = l.relation
     WHERE l.mode = 'AccessExclusiveLock' AND l.locktype = 'relation' AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())),
  tables AS MATERIALIZED (
    SELECT c.oid::regclass::text AS name, CASE WHEN c.reltuples >= 0 THEN c.reltuples::bigint END AS rows,
           coalesce(CASE WHEN c.oid NOT IN (TABLE locked) THEN pg_table_size(c.oid) END,
                    (SELECT sum(relpages) * block FROM pg_class WHERE oid IN (c.oid, c.reltoastrelid))) AS "tableBytes",
           coalesce(CASE WHEN c.oid NOT IN (TABLE locked) THEN pg_indexes_size(c.oid) END,
                    (SELECT sum(relpages) * block FROM pg_class JOIN pg_index ON indexrelid = oid WHERE indrelid = c.oid), 0) AS "indexBytes"
      FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace, CAST(current_setting('block_size') AS bigint) block
     WHERE c.relkind IN ('r', 'm') AND c.relpersistence <> 't' AND n.nspname NOT IN ('pg_catalog', 'information_schema', 'allwrite')
       AND strpos(lower(c.oid::regclass::text), lower($1)) > 0)
  SELECT json_build_object('databaseBytes', pg_database_size(current_database()), 'total', (SELECT count(*) FROM tables),
                           'tables', ARRAY(SELECT to_json(t) FROM tables t ORDER BY "tableBytes" + "indexBytes" DESC, name LIMIT ${tablesMax}))`

export const readSizes = (
  connections: Connections,
  identity: SqlIdentity,
  { database, search }: { readonly database: string; readonly search: string },
): Promise<Sizes> => connections.poll(identity, database, sizesSql, [search])
