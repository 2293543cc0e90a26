/**
 * Gives `UPDATE pg_settings` the restrictions of SET (schema.sql), and shows `max_prepared_transactions` as 0. Transaction managers
 * test that value before they use two-phase commit. The server's prepared transactions are only for the agent (ADR 95).
 *
 * @module
 */
import { protectedSettings, sqlFile, text, unsafeEncoding, type Feature } from '../../feature-api.ts'

export const settingsView: Feature = {
  sql: sqlFile('features/settings-view/schema.sql', {
    protectedSettings: protectedSettings.join(),
    unsafeEncoding: unsafeEncoding.source,
  }),
  statements: {
    classify({ type, body, offset }, tag) {
      const name = 'max_prepared_transactions'
      if (type !== 'VariableShowStmt' || text(body['name'])?.toLowerCase() !== name) return undefined
      const sql = `SELECT '0'::pg_catalog.text AS ${name}`
      return { kind: 'setting', scope: 'session', action: 'show', name, local: false, text: sql, tag, offset }
    },
  },
}
