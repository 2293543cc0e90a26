/**
 * Runs a proxy, and replaces it if a regional failover or a recovery has lost commits that its clients may have seen. Its pools
 * would otherwise make every statement wait for the positions of those commits, which the nodes reach only after as many new ones.
 *
 * @module
 */
import { openProxy, type Proxy, type ProxyOptions } from './process.ts'

/** @throws AllwriteError configuration if it cannot listen on an address; unavailable if the API does not respond */
export async function startProxy({ runtime: initial, ...options }: ProxyOptions): Promise<Proxy> {
  let runtime = initial
  let isEnding = false

  async function open(): Promise<Proxy> {
    return openProxy({ ...options, ...(runtime && { runtime }) }, () => {
      if (isEnding) return
      isEnding = true
      options.log('closing all sessions, because a failover or a recovery has lost commits that they may have seen')
      // A failure is an unhandled rejection. It ends the process, which has no endpoints left.
      current = current.then((proxy) => proxy.close()).then(reopen)
    })
  }
  function reopen(): Promise<Proxy> {
    isEnding = false
    return open()
  }
  async function close(): Promise<void> {
    const proxy = await current
    isEnding = true
    await proxy.close()
  }

  let current = open()
  await current
  return {
    status: async () => (await current).status(),
    reload: async () => (await current).reload(),
    async configure(config) {
      runtime = config
      await (await current).configure(config)
    },
    cancel: async (pid, secret) => (await current).cancel(pid, secret),
    async drain(signal) {
      const proxy = await current
      isEnding = true
      return proxy.drain(signal)
    },
    close,
    [Symbol.asyncDispose]: close,
  }
}
