/**
 * The statements on the PID registry's table (schema.sql).
 *
 * @module
 */
import { lockLeaseMs, orphanHolder, parkedHolder } from '../../../core/write-nodes.ts'
import { heartbeatMs, type LeaseKind } from '../../feature-api.ts'

export const pidRegistryTable = 'allwrite.living_session'

/** The number of consecutive polls without a heartbeat that is tolerated. An expired node loses its registered sessions. */
const missedPollsMax = 8
/** The same for the sessions of a node that has restarted or interrupted them. A pool parks them as soon as it has lost their connections. */
const orphanPollsMax = 2

/**
 * Deletes ended sessions and registers new ones. A PID that this node reuses overwrites its old row. Sessions that have
 * ended in the meantime are skipped.
 */
export const writeSql = `WITH ended AS (DELETE FROM ${pidRegistryTable} WHERE node = $1 AND pid = ANY ($2::int4[]))
  INSERT INTO ${pidRegistryTable} AS l (pid, node, role, application_name, backend_start, signal)
  SELECT n.pid, $1, u.rolname, a.application_name, a.backend_start, n.signal
    FROM unnest($3::int4[], $4::int4[], $5::text[]) n (pid, backend, signal), pg_stat_get_activity(n.backend) a JOIN pg_authid u ON u.oid = a.usesysid
  ON CONFLICT (pid) DO UPDATE
     SET role = excluded.role, application_name = excluded.application_name, backend_start = excluded.backend_start, signal = excluded.signal
   WHERE l.node = excluded.node RETURNING pid::text`

const connectionSql = `split_part(l.signal, ' ', 1)`

/** Parks the sessions of the connections $1, and deletes those of the connections $2. */
export const parkSql = `WITH ended AS (DELETE FROM ${pidRegistryTable} l WHERE ${connectionSql} = ANY ($2))
  UPDATE ${pidRegistryTable} l SET node = ${parkedHolder} WHERE ${connectionSql} = ANY ($1) AND ${connectionSql} <> ALL ($2)`

/** Gives the parked sessions of the connections $2 to node $1, with the new values $3 of `signal`. */
export const resumeSql = `UPDATE ${pidRegistryTable} l SET node = $1, signal = n.signal
    FROM unnest($2::text[], $3::text[]) n (connection, signal) WHERE ${connectionSql} = n.connection AND l.node = ${parkedHolder}
  RETURNING l.pid::text, l.signal, to_json(l.backend_start) #>> '{}' AS started`

export const beatSql = `INSERT INTO allwrite.lock_beat AS b VALUES ($1, 1) ON CONFLICT (node) DO UPDATE SET beats = b.beats + 1`

export const hadSessionsSql = `SELECT FROM ${pidRegistryTable} WHERE node = $1 LIMIT 1`

const releasedSql = `node = $1 AND ($2::int4[] IS NULL OR pid = ANY ($2))`

/** Leaves the pooled sessions of node $1 to their pools, and deletes its others. If $2 is not null, it selects the PIDs. */
export const releaseSql = `WITH ended AS (DELETE FROM ${pidRegistryTable} l WHERE ${releasedSql} AND coalesce(${connectionSql}, '') = '')
  UPDATE ${pidRegistryTable} l SET node = ${orphanHolder} WHERE ${releasedSql} AND ${connectionSql} <> ''`

/** Each parked or orphaned session has a lease of its own. Parking it again writes its row, which renews the lease. */
const versionSql = `concat_ws(' ', l.signal, l.xmin)`
const holdersSql = `SELECT DISTINCT l.node::text, CASE WHEN l.node > ${parkedHolder} THEN b.beats::text ELSE ${versionSql} END AS heartbeat
  FROM ${pidRegistryTable} l LEFT JOIN allwrite.lock_beat b USING (node) WHERE l.node <> $1`
/** Increments a silent node's heartbeat counter if it is unchanged. A heartbeat that is in flight wins the conflict with this update. */
const silentSql = `${beatSql} WHERE b.beats = ANY ($2) RETURNING 1`

export const pidLeases: LeaseKind = {
  table: pidRegistryTable,
  holdersSql,
  missedMax: (node) =>
    node === parkedHolder ? lockLeaseMs / heartbeatMs : node === orphanHolder ? orphanPollsMax : missedPollsMax,
  async expire(run, node, heartbeats) {
    if (node <= parkedHolder)
      await run(`DELETE FROM ${pidRegistryTable} l WHERE node = $1 AND ${versionSql} = ANY ($2)`, [node, heartbeats])
    else if ((await run(silentSql, [node, heartbeats])).rowCount === 1)
      await run(`DELETE FROM ${pidRegistryTable} WHERE node = $1`, [node])
  },
}
