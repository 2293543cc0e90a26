/**
 * The libraries whose volatile functions neither act outside the database nor leave anything in a session but settings. Those of any other
 * library may do both, unless no statement can call them.
 */
export const containedLibraries: readonly string[] =
  `address_standardizer amcheck autoinc bloom insert_username lo moddatetime pageinspect pg_buffercache pg_freespacemap
  pg_logicalinspect pg_prewarm pg_stat_statements pg_trgm pg_visibility pg_walinspect pgcrypto pgrowlocks pgstattuple pgxml postgis
  postgis_raster refint isn sslinfo tablefunc tcn uuid-ossp vector plpgsql _int ltree hstore file_fdw postgres_fdw`.split(
    /\s+/,
  )

/**
 * The libraries whose STABLE and IMMUTABLE functions are known to keep no state that shows in a result. For any other library, that
 * label proves nothing.
 */
export const statelessLibraries: readonly string[] = [
  ...containedLibraries,
  ...`btree_gin btree_gist citext cube dblink dict_int dict_xsyn earthdistance fuzzystrmatch seg tsm_system_rows
  tsm_system_time unaccent`.split(/\s+/),
]

/** Returns a pattern for `pg_proc.probin`. */
export const libraryPattern = (libraries: readonly string[]): string => `(^|/)(${libraries.join('|')})(-[0-9.]+)?$`
