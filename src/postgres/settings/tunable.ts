/**
 * The settings that may differ between servers with the same data. They affect only planning, vacuuming and write-back.
 *
 * @module
 */
const tunable: ReadonlySet<string> = new Set(
  `work_mem maintenance_work_mem autovacuum_work_mem hash_mem_multiplier effective_cache_size default_statistics_target
  random_page_cost seq_page_cost cpu_tuple_cost cpu_index_tuple_cost cpu_operator_cost parallel_setup_cost parallel_tuple_cost
  effective_io_concurrency maintenance_io_concurrency min_parallel_table_scan_size min_parallel_index_scan_size
  max_parallel_workers_per_gather max_parallel_maintenance_workers from_collapse_limit join_collapse_limit
  jit jit_above_cost jit_inline_above_cost jit_optimize_above_cost
  autovacuum_naptime autovacuum_vacuum_threshold autovacuum_vacuum_scale_factor autovacuum_vacuum_insert_threshold
  autovacuum_vacuum_insert_scale_factor autovacuum_analyze_threshold autovacuum_analyze_scale_factor
  autovacuum_vacuum_cost_delay autovacuum_vacuum_cost_limit vacuum_cost_delay vacuum_cost_limit
  bgwriter_delay bgwriter_lru_maxpages bgwriter_lru_multiplier checkpoint_timeout checkpoint_completion_target
  max_wal_size min_wal_size track_io_timing track_functions`.split(/\s+/),
)

/** Returns true if the setting affects only how a server plans queries, vacuums and writes back. */
export const isTunable = (name: string): boolean => tunable.has(name) || /^enable_[a-z_]+$/.test(name)
