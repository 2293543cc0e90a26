/**
 * Fixes the settings of the cluster's own roles, so that ALTER DATABASE … SET and ALTER ROLE ALL SET cannot change how
 * the agent, its decoder, the apply worker or a proxy's control connection behave (RULES 8). A role's own setting
 * overrides both commands. It is also the only way to configure the apply worker, which sends no start-up packet.
 *
 * @module
 */
import { quoteLiteral } from '../../core/quote.ts'
import { proxyRole } from '../../login/proxy-token.ts'
import type { SqlClient } from './install.ts'
import { losslessSettings, rowSettings } from './sql/value-settings.ts'

/** The values, as SHOW prints them. Null stands for the locale that initdb chose. */
const fixed: Readonly<Record<string, string | null>> = {
  role: 'none',
  lock_timeout: '0',
  statement_timeout: '0',
  transaction_timeout: '0',
  idle_in_transaction_session_timeout: '0',
  idle_session_timeout: '0',
  deadlock_timeout: '1s',
  temp_file_limit: '-1',
  // Under SERIALIZABLE, apply could fail because of local sessions' reads.
  default_transaction_isolation: 'read committed',
  default_transaction_read_only: 'off',
  default_transaction_deferrable: 'off',
  synchronous_commit: 'off',
  'allwrite.consistency': 'session',

  // Settings that affect how statements and values are parsed and printed.
  ...losslessSettings,
  search_path: '"$user", public',
  client_encoding: 'UTF8',
  standard_conforming_strings: 'on',
  backslash_quote: 'safe_encoding',
  escape_string_warning: 'on',
  quote_all_identifiers: 'off',
  array_nulls: 'on',
  transform_null_equals: 'off',
  xmlbinary: 'base64',
  timezone_abbreviations: 'Default',
  default_text_search_config: rowSettings.default_text_search_config,
  lc_messages: null,
  lc_monetary: null,
  lc_numeric: null,
  lc_time: null,

  // Settings that affect what statements do.
  row_security: 'on',
  check_function_bodies: 'on',
  gin_fuzzy_search_limit: '0',
  lo_compat_privileges: 'off',
  createrole_self_grant: '',
  password_encryption: 'scram-sha-256',
  icu_validation_level: 'warning',
  default_table_access_method: 'heap',
  default_toast_compression: 'pglz',
  default_tablespace: '',
  temp_tablespaces: '',
  local_preload_libraries: '',
  session_preload_libraries: '',
  'plpgsql.variable_conflict': 'error',
  'plpgsql.extra_errors': 'none',
  'plpgsql.extra_warnings': 'none',
  client_min_messages: 'notice',

  // Replicated statements may contain passwords (CREATE USER MAPPING).
  log_statement: 'none',
  log_min_duration_statement: '-1',
  log_min_duration_sample: '-1',
  log_transaction_sample_rate: '0',
  log_parameter_max_length_on_error: '0',
  'pgaudit.log': 'none',
  'pgaudit.role': '',
}

const fixedNames: ReadonlySet<string> = new Set(Object.keys(fixed).map((name) => name.toLowerCase()))

/** @param name in lower case */
export const isFixedForAgent = (name: string): boolean => fixedNames.has(name)

/** Uses FROM CURRENT, because SET would quote the value of a list setting as a single element. */
const fixSql = `DO $$
DECLARE due record;
BEGIN
  -- Earlier releases stored these settings per database.
  EXECUTE format('ALTER ROLE allwrite IN DATABASE %I RESET ALL', current_database());
  FOR due IN
    SELECT r.rolname, s.key, v.value
      FROM pg_roles r, json_each_text(${quoteLiteral(JSON.stringify(fixed))}) s,
           LATERAL (SELECT coalesce(s.value, d.datcollate) AS value FROM pg_database d WHERE d.datname = 'template0') v
     WHERE r.rolname IN ('allwrite', '${proxyRole}') AND concat(s.key, '=', v.value) <> ALL (coalesce(r.rolconfig, '{}'))
  LOOP
    PERFORM pg_catalog.set_config(due.key, due.value, true);
    EXECUTE pg_catalog.format('ALTER ROLE %I SET %I FROM CURRENT', due.rolname, due.key);
  END LOOP;
END $$`

/** Stores the settings that are missing or different. Run it after the installation, which creates the proxy's role. */
export const fixAgentSettings = async (client: SqlClient): Promise<void> => {
  await client.query(fixSql)
}
