/**
 * Keeps the settings of the session that began a concurrent build, for as long as the index is invalid. An expression
 * may depend on them although it is declared IMMUTABLE, so a repair under other values could store wrong entries.
 *
 * The table `allwrite.index_build` is local to a node but logged, so only the applier may write it.
 *
 * @module
 */
import type pg from 'pg'
import type { Query } from '../../feature-api.ts'
import type { Author } from './build.ts'

const rememberSql = `INSERT INTO allwrite.index_build
  SELECT i.indexrelid, $2::pg_catalog.jsonb FROM pg_catalog.pg_index i
   WHERE i.indexrelid = pg_catalog.to_regclass($1) AND coalesce(i.indexprs, i.indpred) IS NOT NULL
  ON CONFLICT DO NOTHING`

const finished = `FROM allwrite.index_build b
  WHERE NOT EXISTS (SELECT FROM pg_catalog.pg_index i WHERE i.indexrelid = b.index AND NOT i.indisvalid)`

const settingsSql = `SELECT coalesce((SELECT settings FROM allwrite.index_build WHERE index = $1),
  CASE WHEN allwrite.entry_settings($1) = '{}' THEN '{}'::pg_catalog.jsonb END)::text AS settings`

/** @param index the quoted and qualified name of an index whose build has begun */
export const rememberSettings = (applier: pg.Client, index: string, { settings }: Author): Promise<unknown> =>
  applier.query(rememberSql, [index, JSON.stringify(settings)])

export const hasFinishedBuilds = async (query: Query): Promise<boolean> =>
  (await query(`SELECT ${finished} LIMIT 1`)).length > 0

/** If such an index becomes invalid again, its rows may have been written under other settings. */
export const forgetFinishedBuilds = (applier: pg.Client): Promise<unknown> => applier.query(`DELETE ${finished}`)

/** Returns the settings for the repair of an index, or undefined if it may read settings whose values are unknown. */
export const settingsForRepair = async (query: Query, oid: string): Promise<Author['settings'] | undefined> => {
  const text = (await query(settingsSql, [oid]))[0]?.['settings']
  return text == null ? undefined : (JSON.parse(text) as Author['settings'])
}
