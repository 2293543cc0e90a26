/**
 * The state of the cluster slots as SQL sees it (schema.sql), and as the node's status reports it.
 *
 * The state is also a file in the server's socket directory, which exists only while the cluster has slots. SQL tests for it
 * before it makes an upcall. A replication connection cannot make upcalls, and reads the file instead.
 *
 * @module
 */
import { rmSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { formatLsn } from '../../../core/ids.ts'
import type { SlotStatus } from '../../../core/slot-status.ts'
import { ensureOwned, serverIdentity } from '../../../postgres/index.ts'
import { replaceFileSync } from '../../../wire/durable-file.ts'
import type { NodeServices } from '../../feature-api.ts'
import type { NodeReport, SlotManager } from './manager.ts'
import { positionBefore } from './labels.ts'

export const stateFileName = 'slots.json'

export class SlotState {
  readonly #node: NodeServices
  readonly #manager: SlotManager
  readonly #path: string
  /** The JSON of `#users` in the file, or undefined if there is no file. */
  #written: string | undefined
  #reports: readonly NodeReport[] = []

  constructor(node: NodeServices, manager: SlotManager) {
    this.#node = node
    this.#manager = manager
    this.#path = join(dirname(node.server.socketPath), stateFileName)
    rmSync(this.#path, { force: true })
  }

  /** Creates, updates or removes the file. */
  followSlots(): void {
    const wanted = this.#manager.slots.length > 0 ? JSON.stringify(this.#users) : undefined
    if (wanted === this.#written) return
    if (wanted === undefined) rmSync(this.#path, { force: true })
    else this.#write()
    this.#written = wanted
  }

  /** The roles whose next snapshot must be recorded, and the backends that have a temporary slot. */
  get #users(): object {
    const { uncompared, slots } = this.#manager
    return {
      roles: uncompared.map(({ role }) => role).toSorted(),
      owners: slots.flatMap(({ ownerPid }) => ownerPid ?? []),
    }
  }

  async publish(): Promise<void> {
    await this.#manager.sync()
    if (this.#written === undefined) return
    this.#reports = (await this.#manager.survey()).reports
    if (this.#written !== undefined) this.#write()
  }

  /** @param reports those of the nodes whose leases count */
  describe(reports: readonly NodeReport[]): object {
    const { labeller, slots } = this.#manager
    const holders = reports.flatMap((report) => report.holders)
    return {
      current: formatLsn(labeller.current),
      slots: slots.map(({ id, name, database, plugin, confirmed, isLost, ownerPid }) => ({
        name,
        database,
        plugin,
        confirmed: formatLsn(confirmed),
        sent: holders.find((one) => one.id === id)?.sent,
        is_lost: isLost,
        is_temporary: ownerPid !== undefined,
        pid: ownerPid === undefined ? holders.find((one) => one.id === id)?.pid : this.#node.pids.clusterPid(ownerPid),
      })),
    }
  }

  status(): SlotStatus[] {
    const { labeller, copies, leases, slots } = this.#manager
    const leased = new Set(leases.values().map(({ id }) => id))
    return slots.map(({ id, name, database, confirmed, isLost }) => {
      const retainedBytes = copies.of(id)?.retainedBytes ?? 0
      return {
        name,
        database: labeller.nameOf(database) ?? '',
        state: isLost ? 'lost' : leased.has(id) ? 'active' : 'inactive',
        lagEntries: Math.max(0, positionBefore(labeller.current) - positionBefore(confirmed)),
        retainedBytes: Number.isFinite(retainedBytes) ? retainedBytes : 0,
        retainedBytesMax: this.#node.slotWalBytesMax,
      }
    })
  }

  #write(): void {
    const pooled = [...this.#node.clients].flatMap(([pid, { isPooled }]) => (isPooled ? pid : []))
    replaceFileSync(this.#path, JSON.stringify({ ...this.describe(this.#reports), ...this.#users, pooled }), {
      durable: false,
      beforeRename: (file) => ensureOwned(file, serverIdentity()),
    })
  }
}
