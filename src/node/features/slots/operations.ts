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

const lostError = ({ name }: Slot) =>
  slotError(
    '55000',
    `can no longer access replication slot "${name}"`,
    'No node has all changes that the slot needs. It has exceeded --slot-wal, its nodes have been replaced, or the cluster has lost commits.',
    'Drop the slot, and start again from a new snapshot.',
  )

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
    const slot: Slot = { ...expect, name, plugin, confirmed: created.lsn, isLost: false }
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
    const local = slot.ownerPid ?? leases.keys().find((other) => leases.get(other) === slot.id) ?? pid
    if (local !== pid) throw inUse(this.#host.pids.clusterPid(local))
    leases.set(pid, slot.id)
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

  async #confirm(pid: number, lsn: bigint): Promise<void> {
    const manager = this.#manager
    const slot = manager.slots.find(({ id }) => id === manager.leases.get(pid))
    if (slot === undefined) throw slotError('42704', 'the replication slot has been dropped')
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
