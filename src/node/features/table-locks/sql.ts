/** What the agent and schema.sql both name. */
import { sqlFile } from '../../catalog/sql-file.ts'

/** Begins a question about tables. */
export const aboutTables = 'tables'

export const tableLocksSql = sqlFile('features/table-locks/schema.sql', { aboutTables })
