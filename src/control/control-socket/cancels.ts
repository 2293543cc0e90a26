/**
 * Passes cancel requests between proxies, because a load balancer may send one to any of them. Each proxy of a machine has a socket in
 * the socket directory. A request goes first to those, and then through the supervisor to the other machines and the remote proxies.
 * Each step responds only after the next, so the request cannot hit the client's next statement.
 *
 * @module
 */
import { existsSync, readdirSync } from 'node:fs'
import * as v from 'valibot'
import { AllwriteError } from '../../core/errors.ts'
import type { Proxy } from '../../proxy/index.ts'
import { findSocketDir, socketsIn } from '../data-dir/socket-dir.ts'
import { sendControlRequest } from './client.ts'
import { serveLines } from '../ipc/line-server.ts'

/** The interval at which an additional proxy checks that its socket exists, ms. */
const checkEveryMs = 1_000

/** Hands on a request whose key this proxy does not know. */
export async function forwardCancel(runtime: string, pid: number, secret: Buffer): Promise<void> {
  const key = { pid, secret: secret.toString('hex') }
  await deliverCancel(runtime, key).catch(() =>
    sendControlRequest(socketsIn(runtime).control, { command: 'cancel', key }),
  )
}

/** Hands a request to this machine's proxies. Rejects if no session there has the key. */
export async function deliverCancel(runtime: string, key: unknown): Promise<void> {
  const deliver = async (name: string): Promise<void> => {
    if (!(await sendControlRequest(`${runtime}/${name}`, { command: 'cancel', key })))
      throw new AllwriteError('unavailable', 'the proxy is not running')
  }
  await Promise.any(
    readdirSync(runtime)
      .filter((name) => name.startsWith('cancels'))
      .map(deliver),
  )
}

const serveCancelsAt = (path: string, proxy: Pick<Proxy, 'cancel'>): Promise<AsyncDisposable> =>
  serveLines(path, async ({ key }) => {
    const { pid, secret } = v.parse(cancelSchema, key)
    if (await proxy.cancel(pid, Buffer.from(secret, 'hex'))) return {}
    throw new AllwriteError('unavailable', 'no session has this cancel key')
  })

/** Accepts the requests for the machine's own proxy. */
export const serveCancels = (runtime: string, proxy: Pick<Proxy, 'cancel'>): Promise<AsyncDisposable> =>
  serveCancelsAt(socketsIn(runtime).cancels, proxy)

/**
 * Accepts the requests for an additional proxy. It outlives restarts of the cluster, which replace the socket directory.
 * @param port one of the proxy's ports, which distinguishes it from the others
 */
export async function serveAdditionalCancels(
  dir: string,
  port: number,
  proxy: Pick<Proxy, 'cancel'>,
  log: (text: string) => void,
): Promise<AsyncDisposable> {
  let served: { readonly path: string; readonly server: AsyncDisposable } | undefined
  let problem: string | undefined
  const close = async (): Promise<void> => {
    await served?.server[Symbol.asyncDispose]()
    served = undefined
  }
  const check = async (): Promise<void> => {
    try {
      if (served !== undefined && existsSync(served.path)) return
      await close()
      const runtime = findSocketDir(dir)
      const path = `${runtime}/cancels-${port}`
      if (runtime !== undefined) served = { path, server: await serveCancelsAt(path, proxy) }
    } catch (thrown) {
      const { message } = AllwriteError.from(thrown)
      if (message !== problem) log(`cannot receive cancel requests from other proxies: ${message}`)
      problem = message
    }
  }
  let checking = check()
  await checking
  const timer = setInterval(() => void (checking = checking.then(check)), checkEveryMs)
  return {
    async [Symbol.asyncDispose]() {
      clearInterval(timer)
      await checking.then(close)
    },
  }
}

/** The secret is in hexadecimal. */
export const cancelSchema = v.object({ pid: v.number(), secret: v.pipe(v.string(), v.maxLength(512)) })
