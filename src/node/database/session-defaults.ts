/**
 * Tracks the defaults that new sessions get from ALTER DATABASE … SET and ALTER ROLE … SET. The server applies them
 * itself, with two exceptions:
 *
 * - The read-only guard overrides `default_transaction_read_only`, so a login looks that default up here.
 * - A pool's free connections are of no use to new clients once the defaults or connection limits have changed, so pools are notified.
 *
 * @module
 */
import { booleanOf, guardName } from '../statement/settings/read-only-guard.ts'
import type { Query } from '../util/query.ts'

export interface SessionDefaults {
  /** Returns the default of `default_transaction_read_only` for a new session. */
  isReadOnly(user: string, database: string): boolean
  /** Registers the function to call when a default has changed, or when the set of available databases has. */
  onChange(listener: () => void): void
  /** Reads the catalogs again. Call it after a reload, and after each schema change that may concern roles or databases. */
  reload(): Promise<void>
}

/** An empty name means all roles or all databases. */
type ReadOnlyDefault = readonly [user: string, database: string, value: string]

/** `read_only` is in PostgreSQL's order of precedence. */
const defaultsSql = `SELECT
  md5(concat((SELECT array_agg(s::text ORDER BY s.setdatabase, s.setrole) FROM pg_db_role_setting s),
             (SELECT array_agg(f.name || f.setting) FROM pg_show_all_file_settings() f WHERE f.name ^@ 'tcp_keepalives_'),
             (SELECT array_agg(r.oid ORDER BY r.oid) FROM pg_authid r WHERE r.rolconnlimit >= 0),
             (SELECT array_agg(concat(d.oid, d.datname, d.datconnlimit >= 0) ORDER BY d.oid) FROM pg_database d WHERE d.datallowconn))) AS digest,
  (SELECT coalesce(json_agg(ARRAY[concat(r.rolname), concat(d.datname), split_part(c, '=', 2)] ORDER BY s.setrole = 0, s.setdatabase = 0), '[]')
     FROM pg_db_role_setting s LEFT JOIN pg_authid r ON r.oid = s.setrole LEFT JOIN pg_database d ON d.oid = s.setdatabase, unnest(s.setconfig) c
    WHERE split_part(c, '=', 1) = '${guardName}')::text AS read_only`

export const createSessionDefaults = (query: Query): SessionDefaults => {
  let digest: string | null | undefined
  let readOnly: readonly ReadOnlyDefault[] = []
  let changed = (): void => undefined
  return {
    isReadOnly(user, database) {
      const found = readOnly.find(
        ([role, name]) => (role === '' || role === user) && (name === '' || name === database),
      )
      return booleanOf(found?.[2] ?? 'off') === true
    },
    onChange(listener) {
      changed = listener
    },
    async reload() {
      const [row] = await query(defaultsSql)
      readOnly = JSON.parse(row?.['read_only'] ?? '[]') as readonly ReadOnlyDefault[]
      if (row?.['digest'] === digest) return
      digest = row?.['digest']
      changed()
    },
  }
}
