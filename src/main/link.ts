/**
 * The link process. It accepts connections from the other machines and from remote proxies, and forwards local sockets and ports to the machines.
 *
 * Contract: argv[2] names a JSON file (control/members/link-config.ts), which is reread on SIGHUP. The process sends
 * `ready` on the socket in argv[3] (control/ipc/channel.ts) when it is listening and has set up its tunnels. On
 * `reopen`, it reads its certificates again and repeats `ready`. It exits with status 0 on SIGTERM or SIGINT, and with 1 if it cannot
 * listen.
 *
 * @module
 */
import { dirname, join } from 'node:path'
import { logLimitsOf } from '../control/logs/options.ts'
import { openChannel } from '../control/ipc/channel.ts'
import { readCredentials } from '../control/members/credentials.ts'
import { serviceNames, readLinkConfig } from '../control/members/link-config.ts'
import { Gateway, gatewayConfigReader } from '../control/remote-proxy/machine/gateway.ts'
import { AllwriteError } from '../core/errors.ts'
import { openTunnel, type Tunnel } from '../link/client.ts'
import { serveLink } from '../link/server.ts'
import { createSocketPasser } from '../login/direct/pass.ts'
import { startLogRotation } from '../postgres/index.ts'

/** The retry delay if a tunnel's local socket or port is in use, in ms. */
const againMs = 1_000

const [, , path = '', socketPath] = process.argv
let onReopen: () => void = () => undefined
const { sendMessage: send, sendFinalMessage: sendFinal } = await openChannel({
  path: socketPath,
  dir: dirname(path),
  onMessage: ({ type }) => (type === 'reopen' ? onReopen() : undefined),
})

const run = async (): Promise<void> => {
  if (path === '') throw new AllwriteError('configuration', 'usage: link CONFIG.json')
  startLogRotation(join(dirname(path), 'link.log'), logLimitsOf(dirname(path)))
  let config = readLinkConfig(path)
  let offers = new Map(Object.entries(config.offers))
  let credentials = readCredentials(config.dir)
  const open = new Map<string, AsyncDisposable>()

  const openOnce = async (tunnel: Tunnel): Promise<void> => {
    const key = JSON.stringify(tunnel)
    if (open.has(key)) return
    try {
      open.set(key, await openTunnel(tunnel, () => credentials))
    } catch (thrown) {
      const { message } = AllwriteError.from(thrown)
      send({
        type: 'progress',
        text: `could not open a tunnel to ${tunnel.name} on ${tunnel.machine.name}: ${message}`,
        joining: false,
      })
      setTimeout(() => void apply(), againMs)
    }
  }
  /** Serializes configuration changes, because a new tunnel may use the local address of an old one. */
  let applied = Promise.resolve()
  const apply = (): Promise<void> =>
    (applied = applied.then(async () => {
      const wanted = new Set(config.ways.map((tunnel) => JSON.stringify(tunnel)))
      for (const [key, tunnel] of open) {
        if (wanted.has(key)) continue
        open.delete(key)
        await tunnel[Symbol.asyncDispose]()
      }
      for (const tunnel of config.ways) await openOnce(tunnel)
    }))

  const { host, port, revoked } = config
  const guests = new Set([serviceNames.join])
  const partingText = (): string => JSON.stringify(config.epochs ?? [])
  const acceptProxy = new Gateway(gatewayConfigReader(config.dir)).accept
  const link = await serveLink({
    host,
    port,
    credentials,
    offers: () => offers,
    guests,
    revoked,
    partingText,
    acceptProxy,
    acceptPlain: createSocketPasser((node) => config.directSockets[node]),
  })
  await apply()
  process.on('SIGHUP', () => {
    config = readLinkConfig(path)
    offers = new Map(Object.entries(config.offers))
    link.revoke(config.revoked)
    void apply()
  })
  onReopen = () => {
    credentials = readCredentials(config.dir)
    link.renew(credentials)
    send({ type: 'ready', postgresPid: null })
  }
  send({ type: 'ready', postgresPid: null })
}

process.stderr.on('error', () => undefined)
for (const name of ['SIGTERM', 'SIGINT'] as const) process.once(name, () => process.exit(0))
run().catch((thrown: unknown) => {
  const { message, detail } = AllwriteError.from(thrown)
  process.stderr.write(`link: ${message}${detail === undefined ? '' : ` (${detail})`}\n`)
  const end = (): void => process.exit(1)
  sendFinal({ type: 'fatal', message, mayPass: false }).then(end, end)
})
