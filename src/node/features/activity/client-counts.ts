/**
 * Passes each proxy's numbers of clients to the other proxies. A server cannot count the clients that have no backend on it.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { clientCountsMsMax, type ClientCount, type ProxyClients } from '../../../login/client-counts.ts'
import { AllwriteError } from '../../../core/errors.ts'
import { proxyRole } from '../../../login/proxy-token.ts'
import type { NodeServices } from '../../feature-api.ts'

/** How long a login waits until the other nodes have its proxy's numbers, in ms. */
const shareMsMax = 500

export function serveClientCounts({ peers, topology, now }: NodeServices): void {
  const proxies = new Map<string, ProxyClients & { readonly atMs: number }>()
  const store = (message: ProxyClients): void => {
    for (const [proxy, { atMs }] of proxies) if (now() - atMs > clientCountsMsMax) proxies.delete(proxy)
    if (message.version >= (proxies.get(message.proxy)?.version ?? 0))
      proxies.set(message.proxy, { ...message, atMs: now() })
  }
  peers.handle('proxy-clients', async (body) => {
    store(body as ProxyClients)
    return null
  })
  // Each login publishes before it reads, so of two concurrent logins at least one counts the other.
  peers.handle('client-counts', async (body): Promise<ClientCount[]> => {
    const { role, words } = body as { readonly role: string; readonly words: readonly string[] }
    if (role !== proxyRole) throw new AllwriteError('configuration', 'only a proxy can count clients')
    const message = JSON.parse(words.join(' ')) as ProxyClients
    store(message)
    const sent = Promise.allSettled(topology().others.map((other) => peers.send(other, 'proxy-clients', message)))
    // A hung node must not delay the proxy's control connection, which a failover needs.
    if (message.isForLogin) await Promise.race([sent, delay(shareMsMax, undefined, { ref: false })])
    return [...proxies.values()].flatMap(({ proxy, counts }) => (proxy === message.proxy ? [] : counts))
  })
}
