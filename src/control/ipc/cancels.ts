/**
 * Passes cancel requests between the machines' own proxies, because a load balancer may send one to any machine. The path is:
 * proxy, its supervisor, the other supervisors, their proxies. Each step responds only after the next, so the request cannot hit the
 * client's next statement.
 *
 * @module
 */
import * as v from 'valibot'
import { AllwriteError } from '../../core/errors.ts'
import type { Proxy } from '../../proxy/index.ts'
import { socketsIn } from '../data-dir/socket-dir.ts'
import { cancelSchema } from '../remote-proxy/protocol.ts'
import { sendControlRequest } from './control-client.ts'
import { serveLines } from './line-server.ts'

/** Hands a request whose key this proxy does not know to its supervisor. */
export async function forwardCancel(runtime: string, pid: number, secret: Buffer): Promise<void> {
  await sendControlRequest(socketsIn(runtime).control, {
    command: 'cancel',
    key: { pid, secret: secret.toString('hex') },
  })
}

/** Hands a request to this machine's proxy. @throws AllwriteError if no session there has the key */
export async function deliverCancel(runtime: string, key: unknown): Promise<void> {
  if (!(await sendControlRequest(socketsIn(runtime).cancels, { command: 'cancel', key })))
    throw new AllwriteError('unavailable', 'the proxy is not running')
}

export const serveCancels = (runtime: string, proxy: Pick<Proxy, 'cancel'>): Promise<AsyncDisposable> =>
  serveLines(socketsIn(runtime).cancels, async ({ key }) => {
    const { pid, secret } = v.parse(cancelSchema, key)
    if (await proxy.cancel(pid, Buffer.from(secret, 'hex'))) return {}
    throw new AllwriteError('unavailable', 'no session has this cancel key')
  })
