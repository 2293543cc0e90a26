/**
 * Replaces the built-in functions whose writes are not visible to logical decoding.
 *
 * CREATE OR REPLACE under the same OID does not work [tried on 18.4], because fmgr finds built-ins by OID in a compiled
 * table and never reads pg_proc. The built-in's row is therefore moved to schema allwrite as raw_<name>, for the agent
 * only, and a replacement takes its name in pg_catalog. Objects that refer to the built-in by OID keep working, and
 * allwrite.unseen_writes() still detects their writes.
 */

/** Moves a built-in to schema allwrite and restricts it to the agent, which frees its name in pg_catalog. */
export const moveBuiltinSql = (name: string, args: string): string => String.raw`
DO $move$
BEGIN
  -- A built-in has an OID below 10000; ours, which may already stand there, has not.
  UPDATE pg_catalog.pg_proc SET proname = 'raw_${name}', pronamespace = 'allwrite'::regnamespace
   WHERE oid = pg_catalog.to_regprocedure('pg_catalog.${name}(${args})') AND oid < 10000;
END $move$;
REVOKE ALL ON FUNCTION allwrite.raw_${name}(${args}) FROM PUBLIC;`

/**
 * Runs first. Moves the built-ins that the agent's own functions call by their raw names, and whose replacements do
 * more for users (features/activity, features/advisory-locks, features/logical-messages, features/pid-registry,
 * features/slots, features/transaction-ids). All roles may call them.
 */
export const rawBuiltinsSql = String.raw`
CREATE SCHEMA IF NOT EXISTS allwrite AUTHORIZATION allwrite;
GRANT USAGE ON SCHEMA allwrite TO PUBLIC;
${[
  ...['bigint', 'integer, integer'].flatMap((key) => ['', '_shared'].map((mode) => [`pg_advisory_unlock${mode}`, key])),
  ['pg_advisory_unlock_all', ''],
  ['pg_backend_pid', ''],
  ['pg_blocking_pids', 'integer'],
  ...['text', 'bytea'].map((content) => ['pg_logical_emit_message', `boolean, text, ${content}, boolean`]),
  ...['', '_insert', '_flush'].map((kind) => [`pg_current_wal${kind}_lsn`, '']),
  ['pg_cancel_backend', 'integer'],
  ['pg_terminate_backend', 'integer, bigint'],
  ...['pg_current_xact_id', 'txid_current', 'pg_current_snapshot', 'txid_current_snapshot'].map((name) => [name, '']),
  ...['pg_current_xact_id_if_assigned', 'txid_current_if_assigned'].map((name) => [name, '']),
  ['pg_xact_status', 'xid8'],
  ['txid_status', 'bigint'],
]
  .map(
    ([name = '', args = '']) =>
      `${moveBuiltinSql(name, args)}\nGRANT EXECUTE ON FUNCTION allwrite.raw_${name}(${args}) TO PUBLIC;`,
  )
  .join('\n')}
`

/** The SQLSTATE of upcall notices. */
export const upcallSqlState = 'AW002'

/** The SQLSTATE of the notices that report a procedure's transactions (session/procedures). */
export const procedureNoticeState = 'AW001'
