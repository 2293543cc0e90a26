/** Keeps a ctid that one server has returned from finding another row on another server (schema.sql). */
import { sqlFile, upcallSqlState, type Feature } from '../../feature-api.ts'
import { serveMarks } from './marks.ts'
import { ctidComparisons } from './statement.ts'

export const ctidMarks: Feature = {
  sql: sqlFile('features/ctid-marks/schema.sql', { upcallSqlState }),
  settings: { 'allwrite.ctid_marks': 'on' },
  serve: serveMarks,
  statements: ctidComparisons,
  resetSql: 'SELECT allwrite.use_ctid_marks()',
}
