/**
 * The replicated table of cluster slots, which is in the first database (schema.sql), and this node's image of it.
 *
 * @module
 */
import { databaseId, formatLsn, parseLsn, position } from '../../../core/ids.ts'
import type { CertifiedEntry, KeyChanges, Query, ServingHost } from '../../feature-api.ts'
import { severalServers } from './comparison.ts'
import type { Slot } from './contract.ts'

const selectSql = `SELECT id, name::text, database::text, plugin::text, confirmed::text, history::text, is_lost::text,
    role::text, compared_node::text, compared_from::text,
    (database = 0 OR database IN (SELECT oid FROM pg_database))::text AS has_database FROM allwrite.slot`

const compareSql = `UPDATE allwrite.slot SET compared_from = coalesce(compared_from, confirmed),
    compared_node = CASE coalesce(compared_node, $2) WHEN $2 THEN $2 ELSE ${severalServers} END WHERE id = $1`

const comparisonOf = (row: Awaited<ReturnType<Query>>[number]): Slot['comparison'] =>
  row['compared_node'] == null
    ? undefined
    : { node: Number(row['compared_node']), from: parseLsn(row['compared_from'] ?? '0/0') }

export class SlotTable {
  readonly #host: ServingHost
  readonly #changes: KeyChanges
  #slots: readonly Slot[] = []
  #orphans: readonly string[] = []
  /** The position of the last change that `slots` reflects. */
  #at: number | undefined

  /** @param host that of the first database */
  constructor(host: ServingHost, onChange: () => void) {
    this.#host = host
    this.#changes = host.watchTable('allwrite.slot')
    this.#changes.onChange(onChange)
  }

  get slots(): readonly Slot[] {
    return this.#slots
  }

  isOnlyChangeOf({ position: at, committed }: CertifiedEntry): boolean {
    return this.#changes.at === at && committed.length === 1
  }

  /** Reads the table if it has changed. @param isForced true to notice dropped databases too */
  async refresh(isForced = false): Promise<void> {
    const { order, controlQuery, closing } = this.#host
    const { at } = this.#changes
    if (at === this.#at && !isForced) return
    // Entries that were certified before the watch began may change the table too.
    await order.whenApplied(position(this.#at === undefined ? order.read : at), closing)
    const rows = await controlQuery(selectSql)
    const history = rows.length === 0 ? 0 : this.#host.history()
    this.#at = at
    this.#orphans = rows.flatMap((row) => (row['has_database'] === 'true' ? [] : (row['id'] ?? [])))
    this.#slots = rows
      .filter((row) => row['has_database'] === 'true')
      .map((row) => ({
        id: row['id'] ?? '',
        name: row['name'] ?? '',
        database: databaseId(Number(row['database'])),
        plugin: row['plugin'] ?? '',
        confirmed: parseLsn(row['confirmed'] ?? '0/0'),
        role: row['role'] ?? '',
        comparison: comparisonOf(row),
        // The consumer may have seen commits that this history has lost, and whose LSNs it uses again.
        isLost:
          row['is_lost'] === 'true' || Number(row['history']) < history || comparisonOf(row)?.node === severalServers,
      }))
  }

  /** Returns false if the name is taken. */
  async insert({ id, name, database, plugin, confirmed, role }: Slot): Promise<boolean> {
    await this.deleteOrphans()
    const rows = await this.#host.internal.run(
      'INSERT INTO allwrite.slot VALUES ($1, $2, $3, $4, $5, $6, $7) ON CONFLICT DO NOTHING RETURNING id',
      [name, id, database, plugin, formatLsn(confirmed), this.#host.history(), role],
    )
    return rows.length > 0
  }

  async confirm({ id }: Slot, lsn: bigint): Promise<void> {
    const sql = 'UPDATE allwrite.slot SET confirmed = $2 WHERE id = $1 AND confirmed < $2'
    await this.#host.internal.run(sql, [id, formatLsn(lsn)])
  }

  async setRole({ id }: Slot, role: string): Promise<void> {
    await this.#host.internal.run('UPDATE allwrite.slot SET role = $2 WHERE id = $1', [id, role])
  }

  /** Adds a node's transaction IDs to those that the slot's consumer compares. */
  async compareWith({ id }: Slot, node: number): Promise<void> {
    await this.#host.internal.run(compareSql, [id, node])
  }

  /** Has no effect if the slot has advanced meanwhile. */
  async markLost({ id, confirmed }: Slot): Promise<void> {
    const sql = 'UPDATE allwrite.slot SET is_lost = true WHERE id = $1 AND confirmed = $2 AND NOT is_lost'
    await this.#host.internal.run(sql, [id, formatLsn(confirmed)])
  }

  async delete(id: string): Promise<void> {
    await this.#host.internal.run('DELETE FROM allwrite.slot WHERE id = $1', [id])
  }

  /** Deletes the slots of dropped databases. */
  async deleteOrphans(): Promise<void> {
    for (const id of this.#orphans) await this.delete(id)
  }
}
