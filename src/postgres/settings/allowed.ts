/**
 * Decides which settings the user's `postgresql.conf` may contain: all except those listed here with a reason. docs/reference.md has the
 * same list. The agent's own sessions override the settings that would affect them (node/catalog/agent-settings.ts).
 *
 * @module
 */
const namesOf = (text: string): readonly string[] => text.trim().split(/\s+/)

/** Preloadable libraries. None of them changes data. */
export const allowedLibraries: readonly string[] = ['pg_stat_statements', 'auto_explain', 'pg_prewarm', 'pgaudit']

/** The allowed settings that PostgreSQL reads only at server start. */
const restartNames: ReadonlySet<string> = new Set(
  namesOf(`
    max_connections max_worker_processes max_files_per_process max_locks_per_transaction max_pred_locks_per_transaction
    max_notify_queue_pages shared_buffers wal_buffers commit_timestamp_buffers multixact_member_buffers multixact_offset_buffers
    notify_buffers serializable_buffers subtransaction_buffers transaction_buffers wal_decode_buffer_size wal_log_hints huge_pages
    huge_page_size shared_memory_type dynamic_shared_memory_type min_dynamic_shared_memory io_method io_max_concurrency
    io_max_combine_limit autovacuum_worker_slots autovacuum_freeze_max_age autovacuum_multixact_freeze_max_age
    track_activity_query_size jit_provider shared_preload_libraries pg_stat_statements.max pg_prewarm.autoprewarm`),
)

export const requiresRestart = (name: string): boolean => restartNames.has(name)

/** The rejected settings, by reason. A trailing `*` stands for a family of settings. */
export const rejectedSettings: Readonly<Record<string, readonly string[]>> = {
  'Allwrite manages the files and processes of its servers': namesOf(`
    include* config_file data_directory hba_file ident_file external_pid_file extension_control_path cluster_name update_process_title
    restart_after_crash`),
  'Allwrite accepts and authenticates clients itself': namesOf(`
    listen_addresses port unix_socket_* bonjour* ssl* gss_* krb_* oauth_* authentication_timeout password_encryption scram_iterations
    reserved_connections superuser_reserved_connections tcp_user_timeout`),
  'Allwrite writes and rotates the log files': namesOf(`
    log_destination logging_collector log_directory log_filename log_file_mode log_rotation_* log_truncate_on_rotation syslog_*
    event_source`),
  'the journal makes commits durable': namesOf(`fsync full_page_writes synchronous_*`),
  'replication between the nodes depends on it': namesOf(`
    wal_level max_wal_senders max_replication_slots max_active_replication_origins max_logical_replication_workers
    max_prepared_transactions max_slot_wal_keep_size idle_replication_slot_timeout logical_decoding_work_mem wal_sender_timeout
    wal_receiver_* wal_retrieve_retry_interval track_commit_timestamp session_replication_role event_triggers`),
  'backups and regions replace WAL archiving and standby servers': namesOf(`
    archive_* restore_command recovery_end_command recovery_min_apply_delay recovery_target* summarize_wal primary_* hot_standby*
    max_standby_* sync_replication_slots synchronized_standby_slots`),
  'it is read at login, so set it with ALTER ROLE or ALTER DATABASE': namesOf(`
    default_transaction_isolation default_transaction_read_only idle_session_timeout allwrite.*`),
  "it would break Allwrite's own sessions": namesOf(`
    role session_authorization transaction_isolation transaction_read_only transaction_deferrable exit_on_error
    restrict_nonsystem_relation_kind`),
  'it is for debugging, and could damage or expose data': namesOf(`
    debug_* ignore_* allow_in_place_tablespaces allow_system_table_mods zero_damaged_pages data_sync_retry wal_consistency_checking
    pre_auth_delay post_auth_delay send_abort_* trace_connection_negotiation jit_debugging_support jit_profiling_support`),
}

const matches = (name: string, pattern: string): boolean =>
  pattern.endsWith('*') ? name.startsWith(pattern.slice(0, -1)) : name === pattern

/**
 * Returns why a setting is rejected, or undefined if it is allowed. PostgreSQL itself rejects unknown names.
 * @param name in lower case
 */
export const rejectionReasonOf = (name: string): string | undefined =>
  Object.entries(rejectedSettings).find(([, patterns]) => patterns.some((pattern) => matches(name, pattern)))?.[0]

const booleanValue = { allowed: /^(?:on|off|true|false|yes|no|1|0)$/i, rule: 'must be on or off' }

/** The settings of which only some values are allowed. */
export const restrictedValues: Readonly<Record<string, { readonly allowed: RegExp; readonly rule: string }>> = {
  standard_conforming_strings: {
    allowed: /^(?:on|true|yes|1)$/i,
    rule: 'must be on, because the agent parses string literals that way',
  },
  client_encoding: { allowed: /^utf-?8$/i, rule: 'must be UTF8, because the agent reads SQL in that encoding' },
  lc_messages: {
    allowed: /^(?:C|POSIX|en)(?:$|[._])/,
    rule: "must be an English locale, because the agent reads the server's messages",
  },
  output_plugin_libraries: {
    allowed: /(?:^|,)\s*"?pgoutput"?\s*(?:,|$)/,
    rule: 'must include pgoutput, because replication between the nodes uses it',
  },
  // The server takes these for custom settings, and accepts any value (node/features/cron).
  'cron.log_run': booleanValue,
  'cron.launch_active_jobs': booleanValue,
  'cron.enable_superuser_jobs': booleanValue,
  'cron.max_running_jobs': { allowed: /^\d{1,6}$/, rule: 'must be a decimal integer' },
}
