/** Replicates the rows that an extension's script writes (schema.sql), and the values of seg (seg.sql). */
import { sqlFile } from '../../catalog/sql-file.ts'
import type { Feature } from '../../feature.ts'

export const extensions: Feature = {
  sql: sqlFile('features/extensions/schema.sql') + sqlFile('features/extensions/seg.sql'),
}
