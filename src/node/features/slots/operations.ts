/**
 * What clients do with cluster slots: create, acquire, confirm and drop them. The SQL functions and the replication
 * commands both end here, in the main thread.
 *
 * One backend of the cluster uses a slot at a time. It first notes its lease on its own node, and then asks all others.
 * Of two concurrent backends, at least one therefore sees the other. A node that does not respond counts as having no lease.
 *
 * @module
 */
import { randomBytes } from 'node:crypto'
import type pg from 'pg'
import { clusterVersions } from '../../../core/cluster-version.ts'
import { formatLsn, parseLsn } from '../../../core/ids.ts'
import { isReservedSlot, queryOf, userSlotsMax, type ServingHost } from '../../feature-api.ts'
import { canCompare, severalServers, withNode, type Origins } from './comparison.ts'
import {
  inUseState,
  slotError,
  type Creation,
  type Lease,
  type Slot,
  type SlotService,
  type Source,
} from './contract.ts'
import { dialectOf } from './dialects.ts'
import type { SlotManager, SurveyResult } from './manager.ts'
import { greatest, lsnAfter, positionBefore } from './labels.ts'

const lostError = ({ name, role, comparison }: Slot, isIncomparable = comparison?.node === severalServers) =>
  slotError(
    '55000',
    `can no longer access replication slot "${name}"`,
    isIncomparable
      ? `Role "${role}" has taken a snapshot with pg_current_snapshot(), and the transaction IDs of another server cannot be compared with it.`
      : 'No node has all changes that the slot needs. It has exceeded --slot-wal, its nodes have been replaced, or the cluster has lost commits.',
    `Drop the slot, and start again from a new snapshot.${isIncomparable ? ' If its consumer does not compare IDs, give it a role of its own.' : ''}`,
  )

const roleSql = 'SELECT pg_get_userbyid(usesysid)::text AS role FROM pg_stat_get_activity($1)'

const existsError = (name: string) => slotError('42710', `replication slot "${name}" already exists`)

function checkCreation({ name, plugin }: Creation, clusterVersion: number): void {
  if (!/^[a-z0-9_]{1,63}$/.test(name))
    throw slotError(
      '42602',
      `invalid replication slot name "${name}"`,
      undefined,
      'Replication slot names may only contain lower case letters, numbers, and the underscore character.',
    )
  if (isReservedSlot(name)) throw slotError('42501', `replication slot "${name}" belongs to the cluster`)
  dialectOf(plugin, new Map())
  if (clusterVersion < clusterVersions['0.6.0'])
    throw slotError(
      '0A000',
      'cannot create a cluster slot before the upgrade has finished',
      undefined,
      "Finish the upgrade, or create the slot on a node's port.",
    )
}

export class SlotOperations {
  readonly #host: ServingHost
  readonly #manager: SlotManager
  /** The connections that hold exported snapshots, by the PID of their client's backend. */
  readonly #exporters = new Map<number, pg.Client>()

  constructor(host: ServingHost, manager: SlotManager) {
    this.#host = host
    this.#manager = manager
  }

  /** @param publish see {@link SlotService.publish} */
  service(publish: () => Promise<void>): SlotService {
    return {
      publish,
      has: async (name) => (await this.#find(name)) !== undefined,
      currentLsn: () =>
        this.#manager.slots.length > 0 ? this.#manager.labeller.current : lsnAfter(this.#host.order.applied),
      create: (pid, creation) => this.#create(pid, creation),
      drop: (pid, name) => this.#drop(pid, name),
      acquire: (pid, name, start) => this.#acquire(pid, name, start),
      admit: (pid, lsn, origins) => this.#admit(pid, lsn, origins),
      recordSnapshot: (pid) => this.#recordSnapshot(pid),
      confirm: (pid, lsn) => this.#confirm(pid, lsn),
      discard: async ({ node, copy }: Source) => void (await this.#manager.survey({ discard: { node, copy } })),
      release: (pid) => this.#release(pid),
      leave: (pid) => this.#leave(pid),
    }
  }

  async #find(name: string): Promise<Slot | undefined> {
    await this.#host.catchUp()
    await this.#manager.sync(true)
    return this.#manager.slots.find((slot) => slot.name === name)
  }

  async #roleOf(pid: number): Promise<string> {
    return (await this.#host.query(roleSql, [pid]))[0]?.['role'] ?? ''
  }

  async #create(pid: number, creation: Creation): ReturnType<SlotService['create']> {
    const [host, manager] = [this.#host, this.#manager]
    const { name, plugin, isTemporary, exportsSnapshot } = creation
    checkCreation(creation, host.clusterVersion())
    const nodeSlots = await host.query('SELECT FROM pg_get_replication_slots() WHERE slot_name = $1', [name])
    if (nodeSlots.length > 0 || (await this.#find(name)) !== undefined) throw existsError(name)
    if (manager.slots.length >= userSlotsMax)
      throw slotError('53400', 'all replication slots are in use', undefined, `A cluster allows ${userSlotsMax} slots.`)
    const expect = { id: randomBytes(8).toString('hex'), database: host.database }
    await manager.expect(expect)
    if (manager.copies.of(expect.id) === undefined)
      throw slotError('53000', `could not create replication slot "${name}"`, "The agent's log has the cause.")
    const { reports } = isTemporary ? { reports: [] } : await manager.survey({ expect })
    // The slot starts after all copies, so that each of them can serve it.
    const starts = reports.flatMap(({ copies }) => copies.filter(({ id }) => id === expect.id))
    await host.order.whenApplied(positionBefore(greatest(0n, ...starts.map(({ from }) => parseLsn(from)))), host.signal)
    const exporter = exportsSnapshot ? await this.#openExporter(pid) : undefined
    const created = await host.order.pause(async () => ({
      lsn: lsnAfter(host.order.applied),
      snapshot: (await exporter?.('SELECT pg_export_snapshot() AS id'))?.[0]?.['id'] ?? undefined,
    }))
    const role = await this.#roleOf(pid)
    const slot: Slot = { ...expect, name, plugin, confirmed: created.lsn, isLost: false, role, comparison: undefined }
    if (!isTemporary && !(await manager.table.insert(slot))) throw existsError(name)
    if (isTemporary) manager.temporary.set(slot.id, { ...slot, ownerPid: pid })
    if (!host.clients.has(pid)) this.#leave(pid)
    await manager.sync()
    return created
  }

  async #openExporter(pid: number): Promise<ReturnType<typeof queryOf>> {
    const client = await this.#host.server.connectSpare('slot snapshot', this.#host.name)
    this.#exporters.set(pid, client)
    await client.query('BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY')
    return queryOf(client)
  }

  /** Takes the lease. If this fails, the backend has none. */
  async #lease(pid: number, name: string, wantsProgress: boolean): Promise<readonly [Slot, SurveyResult]> {
    const { leases } = this.#manager
    const missing = slotError('42704', `replication slot "${name}" does not exist`)
    const slot = await this.#find(name)
    if (slot === undefined) throw missing
    const inUse = (holder: number) => slotError(inUseState, `replication slot "${name}" is active for PID ${holder}`)
    const local = slot.ownerPid ?? leases.keys().find((other) => leases.get(other)?.id === slot.id) ?? pid
    if (local !== pid) throw inUse(this.#host.pids.clusterPid(local))
    leases.set(pid, { id: slot.id, sent: slot.confirmed })
    try {
      const result = await this.#manager.survey({ wantsProgress })
      const holder = result.reports
        .slice(1)
        .flatMap(({ holders }) => holders)
        .find(({ id }) => id === slot.id)
      if (holder !== undefined) throw inUse(holder.pid)
      // The previous holder may just have confirmed more.
      const latest = await this.#find(name)
      if (latest?.id !== slot.id) throw missing
      return [latest, result]
    } catch (error) {
      leases.delete(pid)
      throw error
    }
  }

  async #acquire(pid: number, name: string, start: bigint): Promise<Lease> {
    const manager = this.#manager
    await this.#host.catchUp()
    const { current } = manager.labeller
    const [slot, result] = await this.#lease(pid, name, true)
    try {
      if (slot.database !== this.#host.database)
        throw slotError('55000', `replication slot "${name}" was not created in this database`)
      if (slot.isLost) throw lostError(slot)
      if (start > greatest(lsnAfter(this.#host.order.read), manager.labeller.current))
        throw slotError(
          '55000',
          `requested starting point ${formatLsn(start)} is ahead of the cluster`,
          'The LSN is from another server, or from commits that the cluster has lost.',
        )
      const role = await this.#roleOf(pid)
      if (role !== slot.role && slot.ownerPid === undefined)
        await manager.table.setRole(slot, role).then(() => manager.sync())
      const source = manager.sourceOf(result, slot, greatest(start, slot.confirmed))
      if (source !== undefined) return { slot, source, current }
      if (result.missing.length === 0) throw lostError(slot)
      throw slotError(
        '57P03',
        `no running node has the changes of replication slot "${name}"`,
        `These nodes did not respond: ${result.missing.map((node) => `n${node}`).join(', ')}.`,
      )
    } catch (error) {
      manager.leases.delete(pid)
      throw error
    }
  }

  #acquiredBy(pid: number): Slot {
    const { slots, leases } = this.#manager
    const slot = slots.find(({ id }) => id === leases.get(pid)?.id)
    if (slot === undefined) throw slotError('42704', 'the replication slot has been dropped')
    return slot
  }

  async #admit(pid: number, lsn: bigint, origins: Origins): Promise<void> {
    const slot = this.#acquiredBy(pid)
    if (slot.comparison !== undefined && !canCompare(slot.comparison, origins)) {
      await this.#compareWith(slot, severalServers)
      throw lostError(slot, true)
    }
    const lease = this.#manager.leases.get(pid)
    if (lease !== undefined) lease.sent = greatest(lease.sent, lsn)
  }

  async #recordSnapshot(pid: number): Promise<void> {
    const { node, database } = this.#host
    const role = await this.#roleOf(pid)
    await this.#manager.sync()
    for (const slot of this.#manager.uncompared)
      if (slot.role === role && slot.database === database) await this.#compareWith(slot, node)
  }

  async #compareWith(slot: Slot, node: number): Promise<void> {
    const manager = this.#manager
    const temporary = manager.temporary.get(slot.id)
    if (temporary === undefined) await manager.table.compareWith(slot, node)
    else {
      const comparison = withNode(temporary.comparison, node, temporary.confirmed)
      manager.temporary.set(slot.id, { ...temporary, comparison, isLost: comparison.node === severalServers })
    }
    await manager.sync()
  }

  async #confirm(pid: number, lsn: bigint): Promise<void> {
    const manager = this.#manager
    const slot = this.#acquiredBy(pid)
    if (lsn <= slot.confirmed) return
    if (slot.ownerPid === undefined) await manager.table.confirm(slot, lsn)
    else manager.temporary.set(slot.id, { ...slot, confirmed: lsn })
  }

  async #drop(pid: number, name: string): Promise<void> {
    const manager = this.#manager
    const [{ id }] = await this.#lease(pid, name, false)
    try {
      if (!manager.temporary.delete(id)) await manager.table.delete(id)
      await manager.sync()
    } finally {
      manager.leases.delete(pid)
    }
  }

  #release(pid: number): void {
    this.#manager.leases.delete(pid)
    void this.#exporters.get(pid)?.end()
    this.#exporters.delete(pid)
  }

  #leave(pid: number): void {
    const { temporary } = this.#manager
    this.#release(pid)
    const own = [...temporary.values()].filter(({ ownerPid }) => ownerPid === pid)
    for (const { id } of own) temporary.delete(id)
    if (own.length > 0) this.#manager.syncLater()
  }
}
