/**
 * The servers of a machine that is not in a cluster yet: the health checks, the answers to probes, and the control socket.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import type { Address } from '../../link/guest.ts'
import { serveLink, type LinkOptions } from '../../link/server.ts'
import { issueCertificate, makeAuthority } from '../../trust/certificates.ts'
import { endpointPorts, type UpOptions } from '../config/options.ts'
import { openSocketDir, removeSocketDir, socketsIn } from '../data-dir/socket-dir.ts'
import { serveWaiting } from './waiting-routes.ts'
import { serveLines, type LineHandler } from '../ipc/line-server.ts'
import { listenAddressFor } from '../members/address.ts'
import { serviceNames } from '../members/link-config.ts'

/** Handles `stop`. Every other command fails with the reason for the wait. */
const answerCommands =
  (dir: string, reason: () => string): LineHandler =>
  async ({ command }) => {
    if (command !== 'stop')
      throw new AllwriteError('unavailable', `this machine is waiting to form or join a cluster: ${reason()}`)
    setImmediate(() => process.kill(process.pid, 'SIGTERM'))
    return { status: { dir, pid: process.pid } }
  }

/** The join service is on the link's port, with a certificate that nobody verifies. Call with the lock held. */
export const serveWhileWaiting = async (
  options: UpOptions & { readonly basePort: number },
  self: Address,
  reason: () => string,
  answer: LineHandler,
): Promise<AsyncDisposable> => {
  const authority = await makeAuthority('allwrite')
  const certificate = await issueCertificate(authority, { name: 'peer', hosts: [self.host] })
  const runtime = openSocketDir(options.dir, false)
  const { join: socket, control } = socketsIn(runtime)
  const link: LinkOptions = {
    host: listenAddressFor(options.listen, self.host),
    port: self.port,
    credentials: { ca: authority.cert, ...certificate },
    offers: () => new Map([[serviceNames.join, { socket }]]),
    guests: new Set([serviceNames.join]),
    revoked: [],
  }
  const servers: AsyncDisposable[] = []
  const close = async (): Promise<void> => {
    for (const server of servers.toReversed()) await server[Symbol.asyncDispose]()
    removeSocketDir(options.dir, runtime)
  }
  try {
    servers.push(await serveWaiting(options.listen, endpointPorts(options.basePort).http, reason))
    servers.push(await serveLines(socket, answer))
    servers.push(await serveLines(control, answerCommands(options.dir, reason)))
    servers.push(await serveLink(link))
    return { [Symbol.asyncDispose]: close }
  } catch (thrown) {
    await close()
    throw thrown
  }
}
