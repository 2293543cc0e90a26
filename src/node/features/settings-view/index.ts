/**
 * Gives `UPDATE pg_settings` the restrictions of SET (schema.sql).
 *
 * @module
 */
import { protectedSettings, sqlFile, unsafeEncoding, type Feature } from '../../feature-api.ts'

export const settingsView: Feature = {
  sql: sqlFile('features/settings-view/schema.sql', {
    protectedSettings: protectedSettings.join(),
    unsafeEncoding: unsafeEncoding.source,
  }),
}
