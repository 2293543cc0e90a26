/**
 * This server's copies of the cluster slots. A copy is an ordinary logical slot that no client reads. It keeps the WAL
 * and the catalog rows that the consumer may still need.
 *
 * Contract
 * 1. A copy's name states its slot, and the journal position after which the WAL has all records with their labels. The
 *    server stores both atomically, so a crash loses neither.
 * 2. A copy advances only past records that the consumer has confirmed.
 *
 * Calls that change copies must not overlap.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { databaseId, firstDatabase, formatLsn, parseLsn, type DatabaseId } from '../../../core/ids.ts'
import { firstCaptureSlot, queryOf, slotCopyPrefix, type NodeServices, type Query } from '../../feature-api.ts'
import type { CommitLabeller } from './labeller.ts'
import { lsnAfter } from './labels.ts'

/** Above this number, every second sample is discarded. */
const samplesMax = 1_024

const listSql = `SELECT s.slot_name::text AS name, s.confirmed_flush_lsn::text AS confirmed,
    CASE WHEN d.datname = current_database() THEN ${firstDatabase} ELSE s.datoid END::text AS database,
    CASE WHEN s.restart_lsn IS NOT NULL THEN pg_current_wal_insert_lsn() - s.confirmed_flush_lsn END::text AS retained
  FROM pg_get_replication_slots() s JOIN pg_database d ON d.oid = s.datoid
 WHERE NOT s.temporary AND s.slot_name ~ '^${slotCopyPrefix}[0-9a-f]+_[0-9]+$'`

export interface Copy {
  readonly name: string
  readonly id: string
  readonly database: DatabaseId
  /** The copy can serve a consumer that has confirmed this LSN. */
  readonly from: bigint
  /** The server's own LSN. */
  readonly confirmed: bigint
  /**
   * The WAL after `confirmed`, or infinite if the server has invalidated the copy. A slot also keeps WAL before that, for open
   * transactions and until the server logs its next snapshot. That does not count, because no consumer can prevent it.
   */
  readonly retainedBytes: number
}

/** Each record that commits at or after the cluster LSN has all its labels and its commit after the server's LSN. */
type Sample = { readonly cluster: bigint; readonly server: bigint }

export class Copies {
  readonly #node: NodeServices
  readonly #labeller: CommitLabeller
  #all: readonly Copy[] = []
  #samples: Sample[] = []
  /** An advance decodes WAL, which must not delay the control connection. */
  #advancer: Promise<Query> | undefined

  constructor(node: NodeServices, labeller: CommitLabeller) {
    this.#node = node
    this.#labeller = labeller
  }

  get all(): readonly Copy[] {
    return this.#all
  }

  of(id: string): Copy | undefined {
    return this.#all.find((copy) => copy.id === id)
  }

  /** Reads the server's copies, and labels their databases. The first call must precede the first entry that the node executes. */
  async load(): Promise<void> {
    this.#all = (await this.#node.query(listSql)).map((row) => {
      const name = row['name'] ?? ''
      const [id = '', position] = name.slice(slotCopyPrefix.length).split('_')
      return {
        name,
        id,
        database: databaseId(Number(row['database'])),
        from: lsnAfter(Number(position)),
        confirmed: parseLsn(row['confirmed'] ?? '0/0'),
        retainedBytes: Number(row['retained'] ?? Infinity),
      }
    })
    this.#labeller.label(new Set(this.#all.map(({ database }) => database)))
  }

  /** Creates a copy at the applied position. It starts as a copy of the capture slot, and so waits for no transaction. */
  async create(id: string, database: DatabaseId): Promise<void> {
    const { order } = this.#node
    const connections = await this.#labeller.connect(database)
    if (connections === undefined) throw new AllwriteError('unavailable', 'the database of the slot is closed')
    await order.pause(async () => {
      const name = `${slotCopyPrefix}${id}_${order.applied}`
      await connections.inOrder('SELECT FROM pg_copy_logical_replication_slot($1, $2, false)', [firstCaptureSlot, name])
      this.#labeller.label(new Set([database, ...this.#all.map((copy) => copy.database)]))
      this.#labeller.raise(lsnAfter(order.applied))
    })
    await this.load()
  }

  /** A copy that is being advanced cannot be dropped. It stays until the next attempt. */
  async drop({ name }: Copy): Promise<void> {
    const sql = 'SELECT pg_drop_replication_slot(slot_name) FROM pg_get_replication_slots() WHERE slot_name = $1'
    await this.#node.query(`${sql} AND NOT active`, [name])
    await this.load()
  }

  async sample(): Promise<void> {
    const [row] = await this.#node.query('SELECT pg_current_wal_insert_lsn()::text AS lsn')
    // The labeller sees a record before the server does.
    const cluster = this.#labeller.current
    if (this.#samples.at(-1)?.cluster === cluster) this.#samples.pop()
    if (this.#samples.length >= samplesMax) this.#samples = this.#samples.filter((_, index) => index % 2 === 0)
    this.#samples.push({ cluster, server: parseLsn(row?.['lsn'] ?? '0/0') })
  }

  /** Returns a server LSN before which the WAL has only records that commit before the cluster LSN. */
  serverLsnOf(lsn: bigint): bigint {
    return this.#samples.findLast(({ cluster }) => cluster <= lsn)?.server ?? 0n
  }

  async advance(copy: Copy, confirmed: bigint): Promise<void> {
    const target = this.serverLsnOf(confirmed)
    if (target <= copy.confirmed) return
    this.#advancer ??= this.#node.server.connect('slots').then(queryOf)
    const query = await this.#advancer
    await query('SELECT FROM pg_replication_slot_advance($1, $2)', [copy.name, formatLsn(target)])
  }
}
