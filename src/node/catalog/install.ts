/**
 * Installs the SQL side of Allwrite: the schema `allwrite`, which is the same on all nodes.
 *
 * Contract
 * 1. Run {@link installSchema} on the agent's connection (superuser `allwrite`) in the template, before the first
 *    client connects and before it is copied (main/template.ts).
 * 2. Run it again whenever a node starts, before it serves. If the database has different SQL, after an upgrade or a
 *    downgrade, the SQL is replaced.
 * 3. After each server start and before any apply, run `SELECT allwrite.forget_node(), allwrite.settle()` with
 *    `session_replication_role = replica`. This voids the sequence ranges that a crash or a copy has lost.
 * 4. After the agent has applied its own fence and before the first client, run `SELECT allwrite.set_node(node, nodes)`
 *    (features/sequences/ranges.sql, Shares).
 *
 * Failure: the installation is one transaction, so it is atomic. PostgreSQL's errors are passed on.
 *
 * @module
 */
import { createHash } from 'node:crypto'
import { permanentSecret, type ClusterSecrets } from '../../core/secrets.ts'
import { exportDirectory, exportPrefix } from './bulk-loads.ts'
import { releaseMembersSql } from './extension-members.ts'
import { applyMark, hiddenWriteState } from './hidden-writes.ts'
import { parseSettingNames } from '../../wire/pgwire/parse-settings.ts'
import { containedLibraries, libraryPattern, statelessLibraries } from './sql/libraries.ts'
import { identifierTypes } from './object-identifiers.ts'
import { sqlFile } from './sql-file.ts'
import { rawBuiltinsSql, moveBuiltinSql } from './sql/builtins.ts'
import { copySchemaPrefix, ddlSql, impliedNamesSql, sharedCatalogs } from './sql/ddl/ddl.ts'
import { clockTypes, deterministicSql } from './sql/ddl/deterministic.ts'
import {
  currentSettings,
  textSettings,
  losslessSetClauses,
  defaultRowSettings,
  rowSettings,
} from './sql/value-settings.ts'
import { proxyRoleSql } from './sql/session/proxy-role.ts'
import { procedureNoticeState, upcallSqlState } from './sql/builtins.ts'
import { notifySql } from './sql/notify/notify.ts'

/** The number of sessions on a server that can be excluded from decoding at the same time. */
export const excludedOrigins = 8

/**
 * The part of `pg.Client` that this directory needs. A query may contain several statements if its result is not read.
 */
export interface SqlClient {
  query(sql: string): Promise<{ readonly rows: readonly Readonly<Record<string, unknown>>[] }>
}

/** A feature's part of the installation. */
export interface FeatureSql {
  /** Changes to the system catalogs. They run before all other SQL, each in its own transaction. */
  readonly catalogSteps?: readonly string[]
  /** Replaces built-in functions. It runs before the core's SQL that calls them. */
  readonly builtinSql?: string
  /** Runs after the core's SQL for capture, DDL and apply. */
  readonly sql?: string
  /** Runs whenever the agent opens the database. It deletes what the sessions of an earlier agent left behind. */
  readonly resetSql?: string
}

/** Callers of `allwrite.journal_statement` must present `agentSecret`. Only hashes of the secrets are stored. */
export type InstallOptions = Omit<ClusterSecrets, 'otherSecret'>

/**
 * The version in `allwrite.installed` for all builds that record a hash of their SQL. Older builds write 27 and no
 * hash, so their schema is replaced.
 */
const hashingVersion = 28

/**
 * Hashes the installation steps together with the server version, because some steps depend on the contents of the
 * server's catalogs.
 */
const fingerprint = async (client: SqlClient, steps: readonly string[]): Promise<string> => {
  const { rows } = await client.query(`SELECT pg_catalog.current_setting('server_version_num') AS version`)
  const hash = createHash('sha256').update(String(rows[0]?.['version']))
  for (const step of steps) hash.update('\0').update(step)
  return hash.digest('hex')
}

const installedFingerprint = async (client: SqlClient): Promise<unknown> => {
  const { rows } = await client.query(`SELECT pg_catalog.to_regclass('allwrite.installed')::text AS found`)
  if (typeof rows[0]?.['found'] !== 'string') return undefined
  // Read through jsonb, because an older schema has no `sha256` column.
  const installed = await client.query(`SELECT pg_catalog.to_jsonb(i) ->> 'sha256' AS sha256 FROM allwrite.installed i`)
  return installed.rows[0]?.['sha256']
}

/** The installation locks system catalogs, so it can deadlock with an autovacuum worker. It is then repeated. */
const attemptsMax = 5
const isDeadlock = (thrown: unknown): boolean => thrown instanceof Error && 'code' in thrown && thrown.code === '40P01'

/** Keeps the installation from being captured, and avoids "$user", which would resolve to schema allwrite. */
const installSettings =
  'SET LOCAL session_replication_role = replica; SET LOCAL search_path = pg_catalog; SET LOCAL client_min_messages = warning'

const replicatedSettings = Object.keys(rowSettings).join().toLowerCase()

/** Returns the statements that leave the SHA-256 of `text` as the only row of `table`. */
const storeHash = (table: string, text: string): readonly string[] => {
  const digest = createHash('sha256').update(text, 'utf8').digest('hex')
  return [
    `INSERT INTO ${table} VALUES ('\\x${digest}') ON CONFLICT DO NOTHING`,
    `DELETE FROM ${table} WHERE sha256 <> '\\x${digest}'`,
  ]
}

/**
 * Installs or updates schema `allwrite` in the connected database, unless it is already current. Idempotent, and runs
 * in one transaction.
 */
export const installSchema = async (
  client: SqlClient,
  features: readonly FeatureSql[],
  options: InstallOptions,
): Promise<void> => {
  const steps = [
    installSettings,
    releaseMembersSql,
    rawBuiltinsSql,
    sqlFile('catalog/sql/tables.sql'),
    sqlFile('catalog/sql/capture/index-settings.sql', { replicatedSettings }),
    sqlFile('catalog/sql/capture/replaced-code.sql'),
    sqlFile('catalog/sql/capture/index-writes.sql', { replicatedSettings }),
    sqlFile('catalog/sql/ddl/session-settings.sql'),
    impliedNamesSql,
    sqlFile('coordination/upcall.sql', { upcallSqlState }),
    ...features.flatMap(({ builtinSql }) => builtinSql ?? []),
    notifySql,
    sqlFile('catalog/sql/settle.sql'),
    sqlFile('catalog/sql/ddl/ddl-text.sql'),
    deterministicSql,
    moveBuiltinSql('pg_get_publication_tables', 'text[]') + sqlFile('catalog/sql/cdc/publications.sql'),
    sqlFile('catalog/sql/cdc/replica-identity.sql'),
    sqlFile('catalog/sql/apply/runners.sql', { applyMark }),
    sqlFile('catalog/sql/apply/owners.sql', { applyMark }),
    sqlFile('catalog/sql/apply/constant-calls.sql'),
    sqlFile('catalog/sql/apply/live-rows.sql'),
    sqlFile('catalog/sql/ddl/oids.sql'),
    sqlFile('catalog/sql/ddl/oid-lists.sql', { copySchemaPrefix }),
    sqlFile('catalog/sql/apply/renumber.sql', { identifierTypes: identifierTypes.join() }),
    sqlFile('catalog/sql/ddl/decoding-exclusion.sql', { excludedOrigins }),
    sqlFile('catalog/sql/capture/hidden-writes.sql', { applyMark, hiddenWriteState }),
    sqlFile('catalog/sql/capture/exact-output.sql'),
    sqlFile('catalog/sql/apply/dropped-roles.sql'),
    sqlFile('catalog/sql/apply/apply.sql', { setExact: losslessSetClauses, applyMark }),
    sqlFile('catalog/sql/apply/index-validity.sql'),
    sqlFile('catalog/sql/capture/catalog-writes.sql'),
    sqlFile('catalog/sql/ddl/enum-labels.sql'),
    sqlFile('catalog/sql/ddl/role-oids.sql'),
    sqlFile('catalog/sql/capture/streaming.sql'),
    sqlFile('catalog/sql/capture/serializable.sql'),
    sqlFile('catalog/sql/ddl/changed-objects.sql'),
    sqlFile('catalog/sql/ddl/copied-defaults.sql', {
      setExact: losslessSetClauses,
      exact: JSON.stringify(textSettings),
    }),
    sqlFile('catalog/sql/ddl/origin-only.sql', { clockTypes }),
    sqlFile('catalog/sql/capture/bulk-rows.sql', {
      setExact: losslessSetClauses,
      exact: JSON.stringify(textSettings),
      exportDirectory,
      exportPrefix,
    }),
    sqlFile('catalog/sql/ddl/rewrites.sql'),
    sqlFile('catalog/sql/apply/copied-indexes.sql', { setExact: losslessSetClauses }),
    ddlSql,
    sqlFile('catalog/sql/capture/capture.sql', { currentSettings, usualSettings: defaultRowSettings, sharedCatalogs }),
    moveBuiltinSql('setseed', 'double precision') + sqlFile('catalog/sql/session/seed.sql'),
    moveBuiltinSql('currval', 'regclass') + moveBuiltinSql('lastval', ''),
    sqlFile('catalog/sql/session/sequence-values.sql'),
    sqlFile('catalog/sql/session/cached-settings.sql'),
    sqlFile('catalog/sql/ddl/reservation-tables.sql'),
    sqlFile('reservations/prediction.sql'),
    sqlFile('catalog/sql/capture/row-locks.sql'),
    sqlFile('catalog/sql/session/outcome.sql'),
    proxyRoleSql(permanentSecret(options)),
    sqlFile('catalog/sql/ddl/materialized-views.sql'),
    sqlFile('catalog/sql/ddl/extensions.sql'),
    sqlFile('catalog/sql/capture/seg.sql'),
    sqlFile('catalog/sql/ddl/extension-functions.sql'),
    sqlFile('session/procedures/procedures.sql', { procedureNoticeState, copySchemaPrefix }),
    sqlFile('session/transaction/paused-commit.sql'),
    ...features.flatMap(({ sql }) => sql ?? []),
    sqlFile('catalog/sql/session/login.sql'),
    sqlFile('catalog/sql/session/custom-settings.sql'),
    sqlFile('catalog/sql/session/session-state.sql'),
    sqlFile('catalog/sql/session/leftover-state.sql', {
      containedLibraries: containedLibraries.join(),
      statelessPattern: libraryPattern(statelessLibraries),
    }),
    sqlFile('catalog/sql/session/movable-state.sql', { parseSettingNames: parseSettingNames.join() }),
    sqlFile('catalog/sql/session/unnamed-settings.sql'),
    sqlFile('catalog/sql/rebind-builtins.sql'),
    sqlFile('catalog/sql/identifier-quoting.sql'),
    // Late, because it locks catalogs that every backend reads.
    sqlFile('catalog/sql/capture/catalog-guards.sql'),
    sqlFile('catalog/sql/capture/inline-definitions.sql'),
    sqlFile('catalog/migrations/obsolete-functions.sql'),
    `SELECT allwrite.settle_triggers(oid) FROM pg_class WHERE relnamespace = 'allwrite'::regnamespace AND relkind = 'r' AND relpersistence = 'p'`,
    ...storeHash('allwrite.secret', permanentSecret(options)),
    ...storeHash('allwrite.agent_secret', `agent ${options.agentSecret}`),
  ]
  const catalogSteps = features.flatMap((feature) => feature.catalogSteps ?? [])
  const sha256 = await fingerprint(client, [...catalogSteps, ...steps])
  if ((await installedFingerprint(client)) === sha256) return
  for (let attempt = 1; ; attempt++) {
    try {
      for (const sql of catalogSteps) await client.query(`BEGIN; ${installSettings}; ${sql}; COMMIT`)
      await client.query('BEGIN')
      for (const step of steps) await client.query(step)
      await client.query(
        `DELETE FROM allwrite.installed; INSERT INTO allwrite.installed VALUES (${hashingVersion}, '${sha256}')`,
      )
      await client.query('COMMIT')
      return
    } catch (thrown) {
      await client.query('ROLLBACK')
      if (!isDeadlock(thrown) || attempt === attemptsMax) throw thrown
    }
  }
}
