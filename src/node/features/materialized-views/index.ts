/** Materialized views: the origin node runs the query, and the other nodes receive its rows (schema.sql). */
import { sqlFile } from '../../catalog/sql-file.ts'
import type { Feature } from '../../feature.ts'

export const materializedViews: Feature = { sql: sqlFile('features/materialized-views/schema.sql') }
