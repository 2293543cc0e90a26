/**
 * The main thread's part of write forwarding: it decides for all session threads which tables are hot, and where their
 * statements run.
 *
 * @module
 */
import { chooseAffinityNode } from '../../../core/affinity.ts'
import type { NodeAddress } from '../../../login/node-login.ts'
import { SharedNumbers } from '../../../threads/shared-numbers.ts'
import type { InternalTransactions, ServingHost } from '../../feature-api.ts'
import { hotMs, HotTables } from './hot-tables.ts'
import { decodeMessage, encodeMessage } from './messages.ts'

/** How long the list of other nodes is cached, in ms. */
const othersMs = 1_000

/** No table is hot after this performance.now() time. */
export const affinityNumbers = ['hotUntilMs'] as const

export class Affinity {
  /** The number of statements that ran on another node. */
  count = 0
  readonly #host: ServingHost
  readonly #hot = new HotTables()
  readonly #shared = new SharedNumbers(affinityNumbers)
  #others: readonly NodeAddress[] = []
  #askedMs = -Infinity
  #internal: Promise<InternalTransactions> | undefined

  constructor(host: ServingHost) {
    this.#host = host
    const stopWatching = host.order.watch(({ entry }) => {
      const message = entry.kind === 'note' ? decodeMessage(entry) : undefined
      if (message?.database !== host.database) return
      this.#hot.markHot(message.hot, host.now())
      this.#shared.set('hotUntilMs', Math.ceil(performance.now() + hotMs))
    })
    host.onClose(stopWatching)
  }

  memory(): SharedArrayBuffer {
    return this.#shared.memory
  }

  /** Counts a statement that writes these tables. Returns the node on which it should run, unless that is this one. */
  place(tables: readonly string[]): NodeAddress | undefined {
    const { database, order, submissions, now } = this.#host
    const nowMs = now()
    const hot = this.#hot.poll(() => submissions.counts, nowMs)
    // Ignore a failure: if the journal is full, this message is unimportant.
    if (hot.length > 0) order.appendAdvisory(encodeMessage({ database, hot })).catch(() => undefined)
    const table = tables.find((name) => this.#hot.isHot(name, nowMs))
    if (table === undefined) {
      for (const name of tables) this.#hot.recordLocalRun(name)
      return undefined
    }
    const affinityNode = this.#affinityNodeOf(table, nowMs)
    return this.#others.find((other) => other.node === affinityNode)
  }

  /** @param answered false if the affinity node has rejected the statement */
  recordForwarded(tables: readonly string[], answered: boolean): void {
    if (answered) this.count += 1
    for (const name of tables) this.#hot.recordForwarded(name, answered, this.#host.now())
  }

  /** The hot tables, each with its affinity node. */
  get affinities(): readonly { readonly table: string; readonly node: number }[] {
    const nowMs = this.#host.now()
    return this.#hot.list(nowMs).map((table) => ({ table, node: this.#affinityNodeOf(table, nowMs) ?? 0 }))
  }

  /** Prevents further commits of a forwarding connection, and returns their number. Undefined if its row has expired. */
  async closeConnection(id: string): Promise<number | undefined> {
    const internal = await this.#transactions()
    // Catch up first, because the connection's row must exist here before it can be closed.
    await this.#host.catchUp()
    const [row] = await internal.run('SELECT counted FROM allwrite.close_connections($1)', [[id]])
    return row && Number(row['counted'] ?? 0)
  }

  async forgetConnections(ids: readonly string[]): Promise<void> {
    await (await this.#transactions()).run('SELECT allwrite.forget_connections($1)', [ids])
  }

  #transactions(): Promise<InternalTransactions> {
    return (this.#internal ??= this.#host.connectInternal('visits'))
  }

  #affinityNodeOf(table: string, nowMs: number): number | undefined {
    const { node, name, addresses, topology, nodeApi, writeNodes } = this.#host
    if (nowMs - this.#askedMs > othersMs) {
      this.#others = addresses().filter((other) => topology().isInPrimary(other.node))
      this.#askedMs = nowMs
    }
    const others = this.#others.map((other) => other.node)
    const nodes = nodeApi.isSecondary ? others : [node, ...others]
    // On any other node, the statements would conflict with the transactions that proxies send to the write node.
    const assigned = writeNodes().assignments.find((one) => one.database === name && nodes.includes(one.node))
    return assigned?.node ?? chooseAffinityNode(`${name}\0${table}`, nodes)
  }
}
