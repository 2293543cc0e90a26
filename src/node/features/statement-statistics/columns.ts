/**
 * The numeric columns of pg_stat_statements 1.12, and the SQL that combines several nodes' values. An entry keeps them in one array.
 *
 * @module
 */
const timesOf = (phase: string): string[] =>
  ['total', 'min', 'max', 'mean', 'stddev'].map((kind) => `${kind}_${phase}_time`)

export const columns: readonly string[] = [
  'plans',
  ...timesOf('plan'),
  'calls',
  ...timesOf('exec'),
  ...`rows shared_blks_hit shared_blks_read shared_blks_dirtied shared_blks_written local_blks_hit local_blks_read local_blks_dirtied
    local_blks_written temp_blks_read temp_blks_written shared_blk_read_time shared_blk_write_time local_blk_read_time
    local_blk_write_time temp_blk_read_time temp_blk_write_time wal_records wal_fpi wal_bytes wal_buffers_full jit_functions
    jit_generation_time jit_inlining_count jit_inlining_time jit_optimization_count jit_optimization_time jit_emission_count
    jit_emission_time jit_deform_count jit_deform_time parallel_workers_to_launch parallel_workers_launched`.split(
    /\s+/,
  ),
]

const typeOf = (name: string): string => (name.endsWith('_time') ? 'float8' : name === 'wal_bytes' ? 'numeric' : 'int8')

function combine(name: string): string {
  const [, kind, phase] = /^(min|max|mean|stddev)_(plan|exec)_time$/.exec(name) ?? []
  const count = phase === 'plan' ? 'p.plans' : 'p.calls'
  const mean = `sum(p.total_${phase}_time) / nullif(sum(${count}), 0)`
  const meanSquare = `sum(${count} * (p.${name} ^ 2 + p.mean_${phase}_time ^ 2)) / nullif(sum(${count}), 0)`
  switch (kind) {
    // Zero means that there has been no call since a reset.
    case 'min':
      return `coalesce(min(nullif(p.${name}, 0)), 0)`
    case 'max':
      return `max(p.${name})`
    case 'mean':
      return `coalesce(${mean}, 0)`
    case 'stddev':
      return `CASE WHEN count(*) = 1 THEN max(p.${name}) ELSE sqrt(greatest(${meanSquare} - (${mean}) ^ 2, 0)) END`
    default:
      return `sum(p.${name})::${typeOf(name)}`
  }
}

/** The values of the placeholders in schema.sql. */
export const columnsSql = {
  definitions: columns.map((name) => `${name} ${typeOf(name)}`).join(', '),
  unpacked: columns.map((name, index) => `e.counters[${index + 1}]::${typeOf(name)}`).join(', '),
  combined: columns.map(combine).join(', '),
}
