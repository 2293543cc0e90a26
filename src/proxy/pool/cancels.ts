/**
 * Cancel keys of the pool's clients. A key stays valid when its session changes connections. A cancel request goes to
 * the session's current connection, which no other session may borrow until the request has completed. A statement that
 * is still waiting for a connection is cancelled immediately.
 *
 * @module
 */
import { randomBytes, randomInt, timingSafeEqual } from 'node:crypto'
import { connectToNode } from '../../login/node-login.ts'
import { cancelRequest } from '../../wire/pgwire/login-messages.ts'
import type { ServerConnection } from './connections/server-connection.ts'

/** How long a node may take to close a cancel connection, ms. */
const cancelMsMax = 5_000

export interface CancelKey {
  readonly pid: number
  /** 4 bytes in protocol 3.0 and 3.1, 32 from 3.2 on. */
  readonly secret: Buffer
}

export class CancelRegistry {
  readonly #keys = new Map<number, { readonly secret: Buffer; readonly cancel: () => Promise<void> }>()

  open(protocolMinor: number, cancel: () => Promise<void>): CancelKey {
    let pid = randomInt(1, 2 ** 31 - 1)
    while (this.#keys.has(pid)) pid = randomInt(1, 2 ** 31 - 1)
    const secret = randomBytes(protocolMinor >= 2 ? 32 : 4)
    this.#keys.set(pid, { secret, cancel })
    return { pid, secret }
  }

  close(key: CancelKey): void {
    this.#keys.delete(key.pid)
  }

  /** Cancels the session's statement if the key matches. Returns false if it does not. */
  async cancel(pid: number, secret: Buffer): Promise<boolean> {
    const entry = this.#keys.get(pid)
    if (entry?.secret.length !== secret.length || !timingSafeEqual(entry.secret, secret)) return false
    await entry.cancel()
    return true
  }
}

/**
 * Cancels the statement running on a connection. Resolves when the node has accepted the request, or after a timeout.
 * Never rejects.
 */
export function sendCancelRequest({
  target,
  pid,
  secret,
  cancels,
}: Pick<ServerConnection, 'target' | 'pid' | 'secret' | 'cancels'>): Promise<void> {
  const request = new Promise<void>((resolve) => {
    const socket = connectToNode(target)
    socket.setTimeout(cancelMsMax, () => socket.destroy())
    socket.on('error', () => undefined)
    socket.on('close', () => resolve())
    socket.resume()
    socket.write(Buffer.concat([target.preamble, cancelRequest(pid, secret)]))
  })
  cancels.add(request)
  return request.finally(() => cancels.delete(request))
}
