/** Session settings that change how values are parsed, printed or stored, with unusual values for generated tests. */
export const unusualSettings: Readonly<Record<string, readonly string[]>> = {
  TimeZone: [`'Asia/Tokyo'`, `'America/St_Johns'`],
  timezone_abbreviations: [`'India'`, `'Australia'`],
  DateStyle: [`'SQL, DMY'`, `'German'`],
  IntervalStyle: ['sql_standard', 'iso_8601'],
  extra_float_digits: ['-3', '3'],
  bytea_output: ['escape'],
  array_nulls: ['off'],
  transform_null_equals: ['on'],
  quote_all_identifiers: ['on'],
  default_toast_compression: ['lz4'],
  default_text_search_config: [`'pg_catalog.german'`],
  maintenance_work_mem: [`'1MB'`, `'200MB'`],
  work_mem: [`'64kB'`, `'20MB'`],
  enable_seqscan: ['off'],
  lock_timeout: [`'1min'`],
  check_function_bodies: ['off'],
}
