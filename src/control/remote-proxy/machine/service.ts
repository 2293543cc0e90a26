/**
 * The supervisor's service for remote proxies (protocol.ts). Each proxy connects to every machine, so the cluster stores no record of it.
 *
 * @module
 */
import { once } from 'node:events'
import { chmodSync, rmSync } from 'node:fs'
import { createServer, type Socket } from 'node:net'
import * as v from 'valibot'
import { identityOf } from '../../../backup/history/history.ts'
import { AllwriteError } from '../../../core/errors.ts'
import { wholeNumber } from '../../../core/json-schema.ts'
import { silentMsMax } from '../../../liveness/silence.ts'
import { proxyIdOf } from '../../../login/outcome.ts'
import { requestWriteNodeMove, requestWriterTakeover, type ClusterView, type NodeView } from '../../../proxy/index.ts'
import { nodePort } from '../../config/options.ts'
import { socketsIn } from '../../data-dir/socket-dir.ts'
import { deriveHttpToken } from '../../http/http-access.ts'
import { writeJson } from '../../json.ts'
import type { Lineage } from '../../model/lineage.ts'
import { readLineage } from '../../data-dir/lineage-file.ts'
import type { ClusterStatus } from '../../model/status.ts'
import type { LiveClusterParts } from '../../cluster-parts.ts'
import { openChannel, type Channel } from '../channel.ts'
import { readMessage } from '../handshake.ts'
import type { LoginConfig } from '../protocol.ts'
import { cancelSchema } from '../../control-socket/cancels.ts'
import { heartbeatSchema, identitySchema, type RemoteProxyStatus } from '../../model/remote-proxies.ts'
import { readLoginConfig, reportOf } from './describe.ts'
import { gatewayConfigPath, type GatewayConfig } from './gateway.ts'
import { ProxyTokens } from './tokens.ts'

const reportEveryMs = 250
/** A proxy has two channels to a machine if its peer list names that machine by another address. */
const channelsMax = 1_024

const moveSchema = v.object({ node: wholeNumber, database: v.string(), region: v.string(), from: wholeNumber })
const pinSchema = v.object({ node: wholeNumber, epoch: wholeNumber })

interface Connected {
  readonly channel: Channel
  readonly instance: string
  status?: RemoteProxyStatus
  /** The version that the proxy has received. */
  login?: LoginConfig
}

interface Sources {
  readonly view: () => ClusterView
  readonly isUp: () => boolean
  readonly log: (text: string) => void
  /** Hands a cancel request to the proxies of all machines. Rejects if none has the key. */
  readonly cancelOnMachines: (key: unknown) => Promise<void>
}

export class RemoteProxies implements Disposable {
  readonly tokens: ProxyTokens
  readonly #parts: LiveClusterParts
  readonly #sources: Sources
  readonly #connected = new Map<Socket, Connected>()
  readonly #server = createServer((socket) => void this.#accept(socket).catch(() => socket.destroy()))
  #timer: NodeJS.Timeout | undefined
  #login: LoginConfig | undefined
  #lineage: Lineage | undefined
  #written: string | undefined = ''
  #problem = ''

  constructor(parts: LiveClusterParts, sources: Sources) {
    this.#parts = parts
    this.#sources = sources
    this.tokens = new ProxyTokens(parts)
  }

  /** Call it before the link starts, which would otherwise use the tokens and the history of the previous run. */
  async start(): Promise<void> {
    const path = socketsIn(this.#parts.runtime).proxies
    this.#configureGateway()
    rmSync(path, { force: true })
    this.#server.maxConnections = channelsMax
    await once(this.#server.listen(path), 'listening')
    chmodSync(path, 0o600)
    this.#timer = setInterval(() => void this.#poll(), reportEveryMs)
  }

  get status(): Pick<ClusterStatus, 'remoteProxies' | 'proxyTokens'> {
    const proxyTokens = this.tokens.verifiers.map(({ name }) => name)
    if (proxyTokens.length === 0) return {}
    const all = this.#proxies().flatMap(({ status }) => status ?? [])
    return { proxyTokens, remoteProxies: all.toSorted((one, other) => one.host.localeCompare(other.host)) }
  }

  get ids(): readonly string[] {
    return this.#proxies().map(({ instance }) => proxyIdOf(instance))
  }

  /** Sends the cluster's state to the gateway and to all proxies. */
  changed(): void {
    if (!this.#server.listening) return
    try {
      this.#configureGateway()
    } catch (thrown) {
      this.#logProblem(thrown)
    }
    const login = this.#login
    if (this.#connected.size === 0 || login === undefined || this.#lineage === undefined) return
    const report = reportOf(this.#parts, this.#lineage, this.#sources.view(), this.#sources.isUp())
    for (const proxy of this.#connected.values()) {
      if (proxy.login !== login) proxy.channel.notify('login', (proxy.login = login))
      proxy.channel.notify('report', report)
    }
  }

  async #poll(): Promise<void> {
    this.tokens.rereadPeerSecret()
    this.changed()
    try {
      const login = this.#connected.size === 0 ? undefined : await readLoginConfig(this.#parts)
      if (JSON.stringify(login) !== JSON.stringify(this.#login)) this.#login = login
    } catch (thrown) {
      this.#logProblem(thrown)
    }
  }

  #logProblem(thrown: unknown): void {
    const { message } = AllwriteError.from(thrown)
    if (message !== this.#problem) this.#sources.log(`could not configure the remote proxies: ${message}`)
    this.#problem = message
  }

  #gatewayConfig(): GatewayConfig | undefined {
    const { cluster, machines, runtime } = this.#parts
    if (cluster.file.machine === undefined) return undefined
    this.#lineage = this.tokens.verifiers.length === 0 ? undefined : readLineage(cluster.dir)
    return {
      verifiers: this.tokens.verifiers,
      history: this.#lineage && identityOf(this.#lineage),
      socket: socketsIn(runtime).proxies,
      nodes: machines.registry.now().members.map(({ node }) => ({ node, port: nodePort(cluster.file.basePort, node) })),
    }
  }

  #configureGateway(): void {
    const config = this.#gatewayConfig()
    if (JSON.stringify(config) === this.#written) return
    const path = gatewayConfigPath(this.#parts.cluster.dir)
    try {
      if (config === undefined) rmSync(path, { force: true })
      else writeJson(path, config)
      this.#written = JSON.stringify(config)
    } catch (thrown) {
      // A full disk must not keep a revoked token valid. The proxies then reach this machine's nodes through another machine.
      this.#written = ''
      rmSync(path, { force: true })
      throw thrown
    }
  }

  /** Returns one channel of each proxy. */
  #proxies(): readonly Connected[] {
    return [...new Map([...this.#connected.values()].map((proxy) => [proxy.instance, proxy])).values()]
  }

  async #accept(socket: Socket): Promise<void> {
    const identity = await readMessage(socket, identitySchema)
    if (socket.destroyed || !this.#server.listening) return void socket.destroy()
    const httpToken = (): string => deriveHttpToken(this.#parts.cluster.secrets.agentSecret)
    const channel = openChannel(socket, {
      heartbeat: (body) => void (proxy.status = { ...v.parse(heartbeatSchema, body), ...identity }),
      'write-node': (body) => {
        const { node, ...move } = v.parse(moveSchema, body)
        return requestWriteNodeMove(this.#node(node), move, httpToken())
      },
      pin: (body) => {
        const { node, epoch } = v.parse(pinSchema, body)
        return requestWriterTakeover(this.#node(node), epoch, httpToken())
      },
      cancel: (body) => this.#forwardCancel(v.parse(cancelSchema, body), identity.instance),
    })
    const proxy: Connected = { channel, instance: identity.instance }
    this.#connected.set(socket, proxy)
    socket.once('close', () => this.#connected.delete(socket))
  }

  #node(id: number): NodeView {
    const node = this.#sources.view().nodes.find((one) => one.id === id)
    if (node === undefined) throw new AllwriteError('unavailable', `the cluster has no node n${id}`)
    return node
  }

  /** Resolves when the key's proxy has delivered the request, or no other proxy has the key. */
  async #forwardCancel(key: object, sender: string): Promise<void> {
    await Promise.any([this.cancel(key, sender), this.#sources.cancelOnMachines(key)]).catch(() => undefined)
  }

  /** Hands a cancel request to the remote proxies other than its sender. Rejects if none has the key. */
  async cancel(key: unknown, sender?: string): Promise<void> {
    const body = v.parse(cancelSchema, key)
    const deliveries = this.#proxies()
      .filter(({ instance }) => instance !== sender)
      .map(async ({ channel }) => v.parse(v.literal(true), await channel.call('cancel', body, silentMsMax)))
    await Promise.any(deliveries)
  }

  [Symbol.dispose](): void {
    clearInterval(this.#timer)
    this.#server.close()
    for (const socket of this.#connected.keys()) socket.destroy()
  }
}
