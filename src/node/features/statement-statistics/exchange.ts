/**
 * Keeps this node's copy of the entries (entries.ts) up to date with its own server and with the other nodes of its region.
 *
 * Every request and response lists the sender's resets, and the receiver applies those that it has missed. A node that was down
 * during a reset therefore cannot bring the old entries back.
 *
 * @module
 */
import { createSharedRuns } from '../../../core/shared-runs.ts'
import type { NodeServices } from '../../feature-api.ts'
import { Entries, type Entry, type Page, type Reset } from './entries.ts'
import type { LocalServerStatistics } from './local-server.ts'

const pullType = 'pull-statement-statistics'

/** Identifies the changes that a node has already received from another. Versions start again with each incarnation. */
interface Cursor {
  readonly incarnation: number
  readonly version: number
}

interface PullRequest {
  readonly cursor: Cursor | undefined
  readonly resets: readonly Reset[]
}

interface PullResponse extends Page, Cursor {
  readonly resets: readonly Reset[]
}

export class StatisticsExchange {
  readonly #node: NodeServices
  readonly #server: LocalServerStatistics
  readonly #entries = new Entries()
  readonly #cursors = new Map<number, Cursor>()
  readonly #runs = createSharedRuns<void>()
  #serverWork: Promise<unknown> = Promise.resolve()

  constructor(node: NodeServices, server: LocalServerStatistics) {
    this.#node = node
    this.#server = server
    node.peers.handle(pullType, (body) => this.#respond(body as PullRequest))
  }

  /** Returns the current entries. A node that does not respond contributes those that it last sent. */
  async collect(): Promise<readonly Entry[]> {
    const { topology, hasFailed } = this.#node
    const others = topology().others.filter((node) => topology().isNear(node) && !hasFailed(node))
    await Promise.allSettled(others.map((node) => this.#runs(String(node), () => this.#pull(node))))
    await this.#readServer()
    return this.#entries.all
  }

  async reset(reset: Reset): Promise<void> {
    await this.#applyResets([reset])
    await this.collect()
  }

  async #pull(node: number): Promise<void> {
    for (let hasMore = true; hasMore;) {
      const request: PullRequest = { cursor: this.#cursors.get(node), resets: this.#entries.resets }
      const response = (await this.#node.peers.send(node, pullType, request)) as PullResponse
      await this.#applyResets(response.resets)
      // After a reset, the response may be outdated, or lack entries that the reset has removed here.
      if (this.#entries.resets !== request.resets) continue
      this.#entries.merge(response.entries)
      this.#cursors.set(node, { incarnation: response.incarnation, version: response.version })
      ;({ hasMore } = response)
    }
  }

  async #respond({ cursor, resets }: PullRequest): Promise<PullResponse> {
    const { incarnation } = this.#node
    await this.#applyResets(resets)
    await this.#readServer()
    const page = this.#entries.changedAfter(cursor?.incarnation === incarnation ? cursor.version : 0)
    return { ...page, incarnation, resets: this.#entries.resets }
  }

  #readServer(): Promise<void> {
    return this.#runs('server', () => this.#inOrder(async () => this.#entries.merge(await this.#server.readChanged())))
  }

  #applyResets(resets: readonly Reset[]): Promise<void> {
    return this.#inOrder(async () => {
      for (const reset of this.#entries.unknownOf(resets)) {
        await this.#server.reset(reset)
        this.#entries.apply(reset)
        this.#cursors.clear()
      }
    })
  }

  /** Keeps a reset from overtaking a read of the server. */
  #inOrder(work: () => Promise<void>): Promise<void> {
    const done = this.#serverWork.then(work)
    this.#serverWork = done.catch(() => undefined)
    return done
  }
}
