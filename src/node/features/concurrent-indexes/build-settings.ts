/**
 * Keeps the settings of the session that began a concurrent build, for as long as the index is invalid. An expression
 * may depend on them although it is declared IMMUTABLE, so a repair under other values could store wrong entries.
 *
 * The table `allwrite.index_build` is local to a node but logged, so only the applier may write it.
 *
 * @module
 */
import type pg from 'pg'
import { rowSettings, type Query } from '../../feature-api.ts'
import type { Author } from './build.ts'

const rememberSql = `INSERT INTO allwrite.index_build
  SELECT i.indexrelid, $2::pg_catalog.jsonb FROM pg_catalog.pg_index i
   WHERE i.indexrelid = pg_catalog.to_regclass($1) AND coalesce(i.indexprs, i.indpred) IS NOT NULL
  ON CONFLICT DO NOTHING`

const finished = `FROM allwrite.index_build b
  WHERE NOT EXISTS (SELECT FROM pg_catalog.pg_index i WHERE i.indexrelid = b.index AND NOT i.indisvalid)`

/** Finds no row unless each setting that the index may read is stored, and still has its meaning. */
const settingsSql = `SELECT settings::text
  FROM coalesce((SELECT b.settings FROM allwrite.index_build b WHERE b.index = $1), '{}') settings
 WHERE allwrite.entry_settings($1) <@ ARRAY(
   SELECT pg_catalog.lower(key) FROM pg_catalog.jsonb_each_text(settings)
    WHERE key <> 'default_text_search_config' OR pg_catalog.pg_input_is_valid(value, 'regconfig'))`

/** @param index the quoted and qualified name of an index whose build has begun */
export const rememberSettings = async (applier: pg.Client, index: string, { settings }: Author): Promise<void> => {
  // Custom settings may be secrets, and no index that reads one is built concurrently.
  const builtIn = Object.entries(settings).filter(([name]) => name in rowSettings)
  await forgetFinishedBuilds(applier)
  await applier.query(rememberSql, [index, JSON.stringify(Object.fromEntries(builtIn))])
}

export const hasFinishedBuilds = async (query: Query): Promise<boolean> =>
  (await query(`SELECT ${finished} LIMIT 1`)).length > 0

/** If such an index becomes invalid again, its rows may have been written under other settings. */
export const forgetFinishedBuilds = (applier: pg.Client): Promise<unknown> => applier.query(`DELETE ${finished}`)

/** Returns the settings for the repair of an index, or undefined if it may read settings whose values are unknown. */
export const settingsForRepair = async (query: Query, oid: string): Promise<Author['settings'] | undefined> => {
  const text = (await query(settingsSql, [oid]))[0]?.['settings']
  return text == null ? undefined : (JSON.parse(text) as Author['settings'])
}
