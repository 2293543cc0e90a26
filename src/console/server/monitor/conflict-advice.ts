/**
 * Suggests how to reduce the conflicts on a table. The advice never quotes a key, because members of `pg_monitor` read
 * it. Pure.
 *
 * @module
 */
import type { RecentConflict, TableConflicts } from '../../api.ts'

/** Below this many conflicts, or below this share of the commits, retries cost too little to act on. */
const notableCount = 10
const notableShare = 0.01

export function conflictAdvice(
  { database, table, count, reasons, affinityNode }: Omit<TableConflicts, 'advice'>,
  recent: readonly RecentConflict[],
  commits: number,
): string {
  if (reasons[0]?.reason === 'too_old')
    return 'These transactions stayed open for longer than the certification window. Split them into shorter ones.'
  if (table === 'schema')
    return 'These transactions overlapped with DDL on another node. Retry them, or run migrations when there are fewer writes.'
  if (table === '') return 'The node could not determine the table of these conflicts.'
  if (affinityNode === null && (count < notableCount || count < commits * notableShare))
    return 'Conflicts on this table are rare. No change is needed if the application retries serialization failures (40001).'
  const keys = recent.flatMap((one) => (one.database === database && one.table === table ? (one.key ?? []) : []))
  const isHotRow = keys.length >= 5 && new Set(keys).size <= keys.length / 4
  const cause = isHotRow
    ? 'Most recent conflicts are on a few rows. Spread those updates over more rows, for example by splitting a counter.'
    : 'Several nodes write the same rows. Keep these transactions short.'
  const routing =
    affinityNode === null
      ? 'Connect the writers through the cluster endpoint with the default allwrite.routing, which sends them to one node.'
      : `Writers are now routed to ${affinityNode}. Explicit transactions that connect directly to another node still conflict.`
  return `${cause} ${routing}`
}
