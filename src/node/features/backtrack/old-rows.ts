/**
 * Makes a database's tables log their old rows while the cluster has several regions, so that the transactions that a failover loses can be
 * repeated without overwriting newer data (ADR 90).
 *
 * Each node switches its own tables, one at a time, when the first other region appears or the last one leaves. If the agent stops
 * midway, its next start settles the remaining tables.
 *
 * @module
 */
import { queryOf, type DatabaseHost } from '../../feature-api.ts'

/** The pause before another attempt on tables that were in use. Each attempt can delay a table's writers by 100 ms. */
const retryMs = 5_000

/** Returns the function that the database calls periodically. */
export function followRegions(host: DatabaseHost): () => void {
  /** The state in `allwrite.has_regions`. */
  let recorded: boolean | undefined
  /** The OIDs of the tables that have not been switched yet. */
  const pending = new Set<unknown>()
  let notBefore = -Infinity

  const follow = async (wanted: boolean): Promise<void> => {
    recorded ??= (await host.query('SELECT FROM allwrite.has_regions')).length > 0
    if (recorded === wanted && pending.size === 0) return
    const client = await host.connect('old rows')
    try {
      const query = queryOf(client)
      await query('SET default_transaction_read_only = off')
      if (recorded !== wanted) {
        await query('SELECT allwrite.set_has_regions($1)', [wanted])
        for (const { oid } of await query('SELECT allwrite.tables_to_switch()::text AS oid')) pending.add(oid)
        recorded = wanted
      }
      for (const oid of pending)
        if ((await query('SELECT WHERE allwrite.switch_identity($1)', [oid])).length > 0) pending.delete(oid)
    } finally {
      await client.end()
    }
  }

  return () => {
    const wanted = host.topology().hasRegions
    if (host.now() < notBefore || (recorded === wanted && pending.size === 0)) return
    notBefore = Infinity
    follow(wanted).then(
      () => (notBefore = pending.size === 0 ? -Infinity : host.now() + retryMs),
      (error: unknown) => {
        notBefore = host.now() + retryMs
        if (!host.closing.aborted) host.log.warn({ err: error }, 'could not change the replica identity of tables')
      },
    )
  }
}
