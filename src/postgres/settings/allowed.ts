/**
 * The settings that the user's `postgresql.conf` may contain. This is an allowlist: any other setting is controlled by the agent, or could
 * make nodes compute different values. docs/reference.md has the same list.
 *
 * @module
 */
import { isTunable, tunableNames } from './tunable.ts'

const namesOf = (text: string): readonly string[] => text.trim().split(/\s+/)

/** Preloadable libraries. None of them changes data. */
export const allowedLibraries: readonly string[] = ['pg_stat_statements', 'auto_explain', 'pg_prewarm']

/** PostgreSQL reads these only at server start. */
const restartNames = namesOf(`
  max_connections shared_buffers huge_pages huge_page_size wal_buffers io_method io_max_concurrency max_files_per_process
  max_locks_per_transaction max_pred_locks_per_transaction autovacuum_worker_slots autovacuum_freeze_max_age
  autovacuum_multixact_freeze_max_age track_activity_query_size shared_preload_libraries`)

const libraryRestartNames = ['pg_stat_statements.max', 'pg_prewarm.autoprewarm']

export const requiresRestart = (name: string): boolean =>
  restartNames.includes(name) || libraryRestartNames.includes(name)

/** Titles and names, for `allwrite reload --list`. A trailing `*` stands for a family of settings. */
export const allowedSettings: Readonly<Record<string, readonly string[]>> = {
  // The agent's own connections override these, and a transaction carries its formats and time zone to the other nodes.
  'Session defaults': namesOf(`
    timezone datestyle intervalstyle statement_timeout lock_timeout transaction_timeout idle_in_transaction_session_timeout
    deadlock_timeout`),
  'Planner, vacuum and checkpoints (ALTER SYSTEM accepts these too)': [...tunableNames, 'enable_*'],
  'Other resources': namesOf(`
    temp_buffers max_parallel_workers io_workers io_combine_limit wal_compression backend_flush_after checkpoint_flush_after
    bgwriter_flush_after checkpoint_warning commit_delay commit_siblings autovacuum_max_workers autovacuum_vacuum_max_threshold
    vacuum_buffer_usage_limit vacuum_freeze_min_age vacuum_freeze_table_age plan_cache_mode constraint_exclusion cursor_tuple_fraction
    geqo geqo_effort geqo_threshold`),
  'Logging and statistics': namesOf(`
    log_connections log_disconnections log_min_messages log_min_error_statement log_min_duration_statement log_min_duration_sample
    log_statement_sample_rate log_transaction_sample_rate log_statement log_duration log_checkpoints log_lock_waits log_lock_failures
    log_temp_files log_autovacuum_min_duration log_line_prefix log_timezone log_error_verbosity log_parameter_max_length
    log_parameter_max_length_on_error track_activities track_counts track_cost_delay_timing track_wal_io_timing compute_query_id`),
  'Applied at the next restart': restartNames,
  'Preloaded libraries': allowedLibraries.map((library) => `${library}.*`),
}

const exactNames: ReadonlySet<string> = new Set(Object.values(allowedSettings).flat())

export const isAllowed = (name: string): boolean =>
  exactNames.has(name) || isTunable(name) || allowedLibraries.some((library) => name.startsWith(`${library}.`))
