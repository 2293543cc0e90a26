/** Replicates the rows that an extension's script writes (schema.sql). */
import { sqlFile } from '../../catalog/sql-file.ts'
import type { Feature } from '../../feature.ts'

export const extensions: Feature = { sql: sqlFile('features/extensions/schema.sql') }
