/**
 * Keeps this node's copies (copies.ts) in step with the cluster's slots, and exchanges their state with the other nodes.
 *
 * Contract
 * 1. The node has a copy of each slot that is not lost. If it was down when the slot was created, has been rebuilt, or has
 *    exceeded `--slot-wal`, its copy starts later. Other nodes serve the slot until the consumer has confirmed that far.
 * 2. A slot is marked as lost for lack of WAL only if all nodes have responded, and none can serve it.
 *
 * @module
 */
import { formatLsn, parseLsn, position as toPosition, type DatabaseId } from '../../../core/ids.ts'
import { serverSocketIn } from '../../../postgres/index.ts'
import type { NodeServices, ServingHost } from '../../feature-api.ts'
import { severalServers } from './comparison.ts'
import { slotError, type Slot, type Source } from './contract.ts'
import { Copies } from './copies.ts'
import { CommitLabeller } from './labeller.ts'
import { least, lsnAfter, positionBefore } from './labels.ts'
import { SlotTable } from './table.ts'

const requestType = 'slot-survey'
/** The number of polls, of a second each, between two advances of the copies. */
const pollsPerAdvance = 5
/** How long a copy waits for the row of its new slot, in ms. */
const expectedMsMax = 60_000
const catchUpMsMax = 2_000

/** What a node asks of all nodes. LSNs are text. */
export interface Survey {
  /** A node responds once it has applied this position. */
  readonly position: number
  readonly current: string
  /** A slot that is being created. The node creates its copy first. */
  readonly expect?: Pick<Slot, 'id' | 'database'>
  /** A copy that its node must replace. */
  readonly discard?: Pick<Source, 'node' | 'copy'>
  /** True if a reader is about to start. */
  readonly wantsProgress?: boolean
}

export interface NodeReport {
  readonly node: number
  readonly current: string
  /** The slots in use, each with its backend's cluster-wide PID. */
  readonly holders: readonly { readonly id: string; readonly pid: number; readonly sent: string }[]
  readonly copies: readonly {
    readonly id: string
    readonly name: string
    readonly from: string
    readonly skipTo: string
  }[]
}

export interface SurveyResult {
  /** This node's is the first. */
  readonly reports: readonly NodeReport[]
  readonly missing: readonly number[]
}

export class SlotManager {
  readonly labeller: CommitLabeller
  readonly copies: Copies
  /** By ID. */
  readonly temporary = new Map<string, Slot>()
  /** By PID, the ID of the slot that each local backend has acquired, and the LSN up to which it has sent the stream. */
  readonly leases = new Map<number, { readonly id: string; sent: bigint }>()
  readonly #node: NodeServices
  readonly #onChange: () => void
  readonly #expected = new Map<string, { readonly database: DatabaseId; readonly untilMs: number }>()
  #table: SlotTable | undefined
  #queue: Promise<unknown> = Promise.resolve()
  #isPolling = false
  #polls = 0

  /** @param onChange called when slots may have changed */
  constructor(node: NodeServices, onChange: () => void) {
    this.#node = node
    this.#onChange = onChange
    this.labeller = new CommitLabeller(node, {
      isBookkeeping: (certified) => this.#table?.isOnlyChangeOf(certified) === true,
      hasReaders: () => this.leases.size > 0,
    })
    this.copies = new Copies(node, this.labeller)
    node.peers.handle(requestType, (survey) => this.#report(survey as Survey, AbortSignal.timeout(catchUpMsMax)))
  }

  get table(): SlotTable {
    if (this.#table === undefined) throw slotError('57P03', 'the node is starting')
    return this.#table
  }

  get slots(): readonly Slot[] {
    return [...(this.#table?.slots ?? []), ...this.temporary.values()]
  }

  /** The slots for which a snapshot on this node must be recorded (comparison.ts). */
  get uncompared(): readonly Slot[] {
    return this.slots.filter(({ isLost, comparison }) => !isLost && comparison?.node !== this.#node.node)
  }

  /** Must finish before the node executes its first entry. */
  async resume(): Promise<void> {
    await this.copies.load()
    if (this.copies.all.length > 0) this.labeller.raise(lsnAfter(this.#node.order.applied))
  }

  async serveFirstDatabase(host: ServingHost): Promise<void> {
    this.#table = new SlotTable(host, () => this.syncLater())
    await this.sync()
  }

  /** Reads the table as far as this node has certified it, and creates and drops copies. */
  sync(isForced = false): Promise<void> {
    return this.#enqueue(async () => {
      await this.table.refresh(isForced)
      for (const { confirmed } of this.slots) this.labeller.raise(confirmed)
      // A restore also runs a node, but never serves. Its data must have no slot.
      if (this.#node.serving()) await this.#matchCopies().catch((error: unknown) => this.#warn(error))
      this.#onChange()
    })
  }

  syncLater(): void {
    this.sync().catch((error: unknown) => this.#warn(error))
  }

  /** Asks all nodes, including this one. */
  async survey(request: Omit<Survey, 'position' | 'current'> = {}): Promise<SurveyResult> {
    const { order, peers, peerServers } = this.#node
    const { current } = this.labeller
    const position = Math.max(order.applied, positionBefore(current))
    const survey: Survey = { ...request, position, current: formatLsn(current) }
    const others = peerServers().map(({ node }) => node)
    const [own, ...responses] = await Promise.all([
      this.#report(survey, this.#node.closing),
      ...others.map((node) => peers.send(node, requestType, survey).catch(() => undefined)),
    ])
    const reports = [own, ...(responses.filter(Boolean) as NodeReport[])]
    // A failover may lose the entries that only another region has.
    for (const report of reports) this.labeller.raise(least(parseLsn(report.current), lsnAfter(order.read)))
    return { reports, missing: others.filter((_, index) => responses[index] === undefined) }
  }

  /** Returns the nearest node's copy that has all changes from the LSN on. */
  sourceOf({ reports }: SurveyResult, { id }: Slot, start: bigint): Source | undefined {
    const { server, peerServers, topology } = this.#node
    const isFar = ({ node }: NodeReport): number => Number(node !== this.#node.node && !topology().isNear(node))
    for (const { node, copies } of reports.toSorted((one, other) => isFar(one) - isFar(other))) {
      const copy = copies.find((one) => one.id === id && parseLsn(one.from) <= start)
      if (copy === undefined) continue
      const peer = peerServers().find((one) => one.node === node)
      const socketPath = peer === undefined ? server.socketPath : serverSocketIn(peer.runtimeDir)
      return { node, socketPath, copy: copy.name, skipTo: copy.skipTo }
    }
    return undefined
  }

  /** Call it every second. It returns at once. */
  poll(): void {
    const isIdle = this.slots.length + this.copies.all.length === 0
    if (isIdle || this.#isPolling || this.#table === undefined || !this.#node.serving()) return
    this.#isPolling = true
    void this.#maintain(this.#polls++ % pollsPerAdvance === 0)
      .catch((error: unknown) => this.#warn(error))
      .finally(() => (this.#isPolling = false))
  }

  async #maintain(isAdvanceDue: boolean): Promise<void> {
    const { copies, labeller } = this
    await this.sync(isAdvanceDue)
    labeller.reportProgress()
    await copies.sample()
    if (!isAdvanceDue) return
    for (const { id, confirmed } of this.slots) {
      const copy = copies.of(id)
      // The copy may be dropped meanwhile.
      if (copy !== undefined) await copies.advance(copy, confirmed).catch((error: unknown) => this.#warn(error))
    }
    await this.#enqueue(() => this.#enforceLimit())
    await this.table.deleteOrphans()
    const slots = this.table.slots.filter(({ isLost }) => !isLost)
    const result = await this.survey()
    for (const slot of result.missing.length > 0 ? [] : slots) {
      const isHeld = result.reports.some(({ holders }) => holders.some(({ id }) => id === slot.id))
      if (isHeld || this.sourceOf(result, slot, slot.confirmed) !== undefined) continue
      this.#node.log.warn({ slot: slot.name }, 'a replication slot is lost: no node has the changes that it needs')
      await this.table.markLost(slot)
    }
  }

  async #enforceLimit(): Promise<void> {
    await this.copies.load()
    for (const copy of this.copies.all) {
      if (copy.retainedBytes <= this.#node.slotWalBytesMax) continue
      const slot = this.slots.find(({ id }) => id === copy.id)?.name
      this.#node.log.warn({ slot }, 'releasing the WAL of a replication slot: it retains more than the limit allows')
      await this.copies.drop(copy)
    }
  }

  async #matchCopies(): Promise<void> {
    const { copies, labeller } = this
    const known = this.slots
    for (const [id, { untilMs }] of this.#expected)
      if (untilMs < this.#node.now() || known.some((slot) => slot.id === id)) this.#expected.delete(id)
    const wanted = new Map([
      ...known.flatMap(({ id, database, isLost }) => (isLost ? [] : [[id, database] as const])),
      ...this.#expected.entries().map(([id, { database }]) => [id, database] as const),
    ])
    for (const copy of copies.all) if (!wanted.has(copy.id)) await copies.drop(copy)
    // This node has had a copy, so it may have been rebuilt. Its server then has other transaction IDs.
    for (const slot of this.table.slots)
      if (!slot.isLost && slot.comparison?.node === this.#node.node && copies.of(slot.id) === undefined)
        await this.table.compareWith(slot, severalServers)
    for (const [id, database] of wanted)
      if (copies.of(id) === undefined && labeller.nameOf(database) !== undefined) await copies.create(id, database)
  }

  /** Makes this node create a copy for a slot that has no row yet. */
  async expect({ id, database }: Pick<Slot, 'id' | 'database'>): Promise<void> {
    this.#expected.set(id, { database, untilMs: this.#node.now() + expectedMsMax })
    await this.sync()
  }

  async #report(
    { position, current, expect, discard, wantsProgress }: Survey,
    signal: AbortSignal,
  ): Promise<NodeReport> {
    const { node, order, pids } = this.#node
    const { copies, labeller } = this
    await order.whenApplied(toPosition(position), signal)
    const discarded = copies.all.find(({ name }) => node === discard?.node && name === discard.copy)
    if (discarded !== undefined) await this.#enqueue(() => copies.drop(discarded))
    await (expect === undefined ? this.sync() : this.expect(expect))
    labeller.raise(parseLsn(current))
    if (wantsProgress === true) labeller.reportProgress(true)
    return {
      node,
      current: formatLsn(labeller.current),
      holders: Array.from(this.leases, ([pid, { id, sent }]) => ({
        id,
        pid: pids.clusterPid(pid),
        sent: formatLsn(sent),
      })),
      copies: copies.all.map(({ id, name, from }) => {
        const confirmed = this.slots.find((slot) => slot.id === id)?.confirmed ?? 0n
        return { id, name, from: formatLsn(from), skipTo: formatLsn(copies.serverLsnOf(confirmed)) }
      }),
    }
  }

  #enqueue(work: () => Promise<void>): Promise<void> {
    const done = this.#queue.then(work)
    this.#queue = done.catch(() => undefined)
    return done
  }

  #warn(error: unknown): void {
    if (!this.#node.closing.aborted) this.#node.log.warn({ err: error }, 'could not maintain the replication slots')
  }
}
