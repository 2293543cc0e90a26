/**
 * The proxy process.
 *
 * Contract: argv[2] names a JSON file `{host, api, endpoints, lagMax?, pooling?, runtime?}` (control/processes/proxy-config.ts). The proxy
 * receives the node states over HTTP from `api`. On the socket in argv[3] (control/ipc/channel.ts), it sends `ready` when
 * it is listening, and then its status every second. It exits with status 0 on SIGTERM or SIGINT, and with 1 if it
 * cannot listen.
 *
 * @module
 */
import { randomUUID } from 'node:crypto'
import { dirname, join } from 'node:path'
import { AllwriteError } from '../core/errors.ts'
import { forwardCancel, serveCancels } from '../control/control-socket/cancels.ts'
import { openChannel } from '../control/ipc/channel.ts'
import { readProxyConfig } from '../control/processes/proxy-config.ts'
import { logLimitsOf } from '../control/logs/options.ts'
import { startLogRotation } from '../postgres/index.ts'
import { proxyIdOf } from '../login/outcome.ts'
import { startProxy, type Proxy } from '../proxy/index.ts'

const statusEveryMs = 1_000

const [, , path = '', socketPath] = process.argv
let running: Proxy | undefined
const { sendMessage: send, sendFinalMessage: sendFinal } = await openChannel({
  path: socketPath,
  dir: dirname(path),
  onMessage: ({ type }) => {
    if (type !== 'configure') return
    void running?.configure(readProxyConfig(path).runtime).then(report)
  },
})

const id = proxyIdOf(randomUUID())

const report = async (): Promise<void> => running && send({ type: 'proxy', id, status: await running.status() })

const run = async (): Promise<void> => {
  if (path === '') throw new AllwriteError('configuration', 'usage: proxy CONFIG.json')
  startLogRotation(join(dirname(path), 'proxy.log'), logLimitsOf(dirname(path)))
  const log = (message: string) => void process.stderr.write(`${new Date().toISOString()} ${message}\n`)
  const runtime = socketPath && dirname(socketPath)
  const proxy = await startProxy({
    ...readProxyConfig(path),
    id,
    log,
    ...(runtime && { forwardCancel: (pid, secret) => forwardCancel(runtime, pid, secret) }),
  })
  if (runtime) await serveCancels(runtime, proxy)
  running = proxy
  const stop = () => {
    // The proxy has nothing to flush. The results that clients are waiting for come from their nodes.
    void proxy.close().finally(() => process.exit(0))
  }
  for (const name of ['SIGTERM', 'SIGINT'] as const) process.once(name, stop)
  process.on('SIGHUP', () => {
    proxy.reload().then(
      () => log('configuration reloaded'),
      (thrown: unknown) => log(`configuration was not reloaded: ${AllwriteError.from(thrown).message}`),
    )
  })
  void report()
  send({ type: 'ready', postgresPid: null })
  setInterval(() => void report(), statusEveryMs)
}

process.stderr.on('error', () => undefined)
run().catch((thrown: unknown) => {
  const { message, detail } = AllwriteError.from(thrown)
  process.stderr.write(`proxy: ${message}${detail === undefined ? '' : ` (${detail})`}\n`)
  const end = (): void => process.exit(1)
  sendFinal({ type: 'fatal', message, mayPass: false }).then(end, end)
})
