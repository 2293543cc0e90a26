/** Keeps a ctid that one server has returned from finding another row on another server (schema.sql), and a range of ctids or xmins from skipping rows. */
import { sqlFile, upcallSqlState, type Feature } from '../../feature-api.ts'
import { serveMarks } from './marks.ts'
import { rangeHooks } from './ranges.ts'
import { comparisons } from './statement.ts'

export const ctidMarks: Feature = {
  sql: sqlFile('features/ctid-marks/schema.sql', { upcallSqlState }) + sqlFile('features/ctid-marks/watermarks.sql'),
  settings: { 'allwrite.ctid_marks': 'on', 'allwrite.ctid_server': '' },
  serve: serveMarks,
  statements: comparisons,
  inThread: () => ({ session: rangeHooks }),
  resetSql: 'SELECT allwrite.use_ctid_marks()',
}
