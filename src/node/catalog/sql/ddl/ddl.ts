/** The commands that other nodes can replay (ddl.sql). */
import { namingTypes } from '../../object-identifiers.ts'
import { clockTypes } from './deterministic.ts'
import { sqlFile } from '../../sql-file.ts'
import { losslessSetClauses } from '../value-settings.ts'

/** The object types whose CREATE, ALTER and DROP commands other nodes can replay from the SQL string. */
const allowedObjects =
  'TABLE|INDEX|VIEW|MATERIALIZED VIEW|TYPE|DOMAIN|FUNCTION|PROCEDURE|AGGREGATE|TRIGGER|SCHEMA|EXTENSION|SEQUENCE|RULE|POLICY|OPERATOR|' +
  'FOREIGN DATA WRAPPER|SERVER|USER MAPPING|FOREIGN TABLE|LANGUAGE|' +
  'OPERATOR CLASS|OPERATOR FAMILY|PUBLICATION|COLLATION|STATISTICS|CONVERSION|TEXT SEARCH CONFIGURATION|TEXT SEARCH DICTIONARY|' +
  'TEXT SEARCH PARSER|TEXT SEARCH TEMPLATE|ACCESS METHOD|TRANSFORM'
const otherAllowedTags =
  'CREATE CAST|DROP CAST|DROP ROUTINE|ALTER ROUTINE|COMMENT|GRANT|REVOKE|ALTER DEFAULT PRIVILEGES|DROP OWNED|' +
  'CREATE TABLE AS|SELECT INTO|REFRESH MATERIALIZED VIEW|SECURITY LABEL|REINDEX|ALTER LARGE OBJECT|IMPORT FOREIGN SCHEMA'
const allowedTags = allowedObjects
  .split('|')
  .flatMap((object) => [`CREATE ${object}`, `ALTER ${object}`, `DROP ${object}`])
const tagList = [...allowedTags, ...otherAllowedTags.split('|')].map((tag) => `'${tag}'`).join(', ')

/** The prefix of the schemas that hold instrumented copies of procedures. The OID of the original schema follows it. */
export const copySchemaPrefix = 'pg_allwrite_'

/** The catalogs of roles and databases, whose changes are replicated as commands (features/shared-objects). */
export const sharedCatalogNames = [
  'pg_authid',
  'pg_auth_members',
  'pg_database',
  'pg_db_role_setting',
  'pg_shdescription',
]
/** The same names as SQL literals. */
export const sharedCatalogs = sharedCatalogNames.map((name) => `'${name}'`).join(', ')

/** If PostgreSQL has truncated the parts of a generated name, the name has at least this many bytes. */
export const truncatedBytesMin = 57

export const impliedNamesSql = sqlFile('catalog/sql/ddl/implied-names.sql', {
  namingTypes: namingTypes.join(),
  truncatedBytesMin,
})

export const ddlSql = sqlFile('catalog/sql/ddl/ddl.sql', {
  setExact: losslessSetClauses,
  tagList,
  copySchemaPrefix,
  clockTypes,
})
