/** Keeps a ctid that one server has returned from finding another row on another server (schema.sql). */
import { sqlFile, type Feature } from '../../feature-api.ts'

export const ctidMarks: Feature = {
  sql: sqlFile('features/ctid-marks/schema.sql'),
  resetSql: 'SELECT allwrite.use_ctid_marks()',
}
