/**
 * Counts the clients of all proxies for a CONNECTION LIMIT (node/features/activity/client-counts.ts). Only a pool's first thread uses it.
 *
 * Contract
 * 1. While any limit exists, the proxy publishes its numbers at each login under a limit, when a client leaves, and every second.
 * 2. Otherwise it only checks for a new limit now and then, if the cluster may have other proxies.
 *
 * @module
 */
import { randomUUID } from 'node:crypto'
import { clientCountsMsMax, type Census, type ClientCount } from '../../../login/client-counts.ts'
import { quoteLiteral } from '../../../core/quote.ts'
import { createSharedRuns } from '../../../core/shared-runs.ts'
import type { Siblings } from '../siblings.ts'

/** The pools of all endpoints publish the same numbers. */
const proxyId = randomUUID()

export class ClientCensus {
  readonly #siblings: Pick<Siblings, 'call'>
  readonly #share = createSharedRuns<Census>()
  #hasLimits = false
  #hadClients = false
  #takenAtMs = performance.now()

  constructor(siblings: Pick<Siblings, 'call'>) {
    this.#siblings = siblings
  }

  /** If no node responds, the result lacks the other proxies. Rejects if the endpoint is closing. */
  take(isForLogin = true): Promise<Census> {
    return this.#share(String(isForLogin), async () => {
      const version = (this.#takenAtMs = performance.now())
      const own = (await this.#siblings.call('all', 'countClients')).flat()
      this.#hadClients = own.length > 0
      const sql = `SELECT allwrite.exchange_client_counts('${proxyId}', ${version}, ${quoteLiteral(JSON.stringify(own))}, ${isForLogin})`
      const [others] = await this.#siblings.call('first', 'lookup', sql).catch(() => [])
      if (others !== undefined) this.#hasLimits = others !== null
      return { own, others: JSON.parse(others ?? '[]') as ClientCount[] }
    })
  }

  /** Call it every second, and when a client under a limit has left. @param checksForLimit true if other proxies may miss its clients */
  renew(checksForLimit = false): void {
    const isDue = this.#hasLimits
      ? this.#hadClients || checksForLimit
      : checksForLimit && performance.now() - this.#takenAtMs >= clientCountsMsMax
    if (isDue) this.take(false).catch(() => undefined)
  }
}
