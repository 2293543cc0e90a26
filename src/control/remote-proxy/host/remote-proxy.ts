/**
 * A proxy on a host without a data directory. It opens its endpoints once it has reached the cluster. If the cluster enters another
 * history, it closes them with all sessions and opens new ones, because the clients may have seen commits that are lost.
 *
 * @module
 */
import { existsSync, rmSync } from 'node:fs'
import { hostname } from 'node:os'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { identityOf } from '../../../backup/history/history.ts'
import { AllwriteError } from '../../../core/errors.ts'
import { proxyIdOf } from '../../../login/outcome.ts'
import { startProxy, type PoolSettings, type Proxy, type ProxyOptions, type ProxyStatus } from '../../../proxy/index.ts'
import { replaceFileSync } from '../../../wire/durable-file.ts'
import { database } from '../../config/options.ts'
import type { LoginConfig } from '../protocol.ts'
import type { Heartbeat } from '../../model/remote-proxies.ts'
import type { Feed } from './contact.ts'
import { RemoteSource } from './source.ts'
import { Upstream, type UpstreamOptions } from './upstream.ts'

export interface RemoteProxyOptions extends Pick<UpstreamOptions, 'peers' | 'token' | 'region'> {
  readonly proxy: Pick<ProxyOptions, 'host' | 'endpoints' | 'threads' | 'lagMax' | 'staleMsMax'>
  readonly pool: Partial<PoolSettings>
  readonly tls: { readonly certFile: string; readonly keyFile: string } | undefined
  readonly zone: string | undefined
  readonly release: string
  /** A private directory for sockets and for copies of the cluster's configuration files. It gets no key. */
  readonly dir: string
  readonly log: (text: string) => void
  /** Called each time the proxy becomes ready. */
  readonly onReady: () => void
}

const pollEveryMs = 250
/** The minimum interval between two messages about the same wait, in ms. */
const logEveryMs = 2_000
/** At twice this difference, the nodes reject the proxy's logins (login/proxy-token.ts). */
const skewMsMax = 30_000

export class RemoteProxy implements AsyncDisposable {
  /** Set when the proxy begins to stop. */
  isDraining = false
  readonly #options: RemoteProxyOptions
  readonly #upstream: Upstream
  #source: RemoteSource | undefined
  #proxy: Proxy | undefined
  #vouchKey = ''
  #writtenFiles = ''
  #poolSettings: LoginConfig['pool'] | undefined
  #clients = 0
  #logged: { readonly reason: string | undefined; readonly atMs: number } = { reason: '', atMs: performance.now() }

  constructor(options: RemoteProxyOptions) {
    this.#options = options
    this.#upstream = new Upstream({
      ...options,
      heartbeat: () => this.#heartbeat(),
      cancel: async (pid, secret) => (await this.#proxy?.cancel(pid, secret)) ?? false,
      onChange: () => {
        this.#vouchKey = this.#upstream.feed?.login.keys.vouchKey ?? this.#vouchKey
        this.#source?.update()
      },
    })
  }

  get whyNotReady(): string | undefined {
    const { feed, isReachable } = this.#upstream
    const view = this.#proxy && this.#source?.view
    if (this.isDraining) return 'the proxy is stopping'
    if (feed === undefined && !(view && isReachable)) return this.#upstream.problem
    if (view === undefined) return 'the cluster is starting'
    if (Math.abs(feed?.skewMs ?? 0) > skewMsMax)
      return `this host's clock differs from the cluster's by more than ${skewMsMax / 1_000} s`
    if (view.isolated) return 'the reachable machines cannot reach the journal'
    return view.nodes.some(({ serving }) => serving) ? undefined : 'no node is serving'
  }

  get state(): 'waiting' | 'ready' | 'draining' {
    return this.isDraining ? 'draining' : this.whyNotReady === undefined ? 'ready' : 'waiting'
  }

  /** Returns undefined while the endpoints are closed. */
  async status(): Promise<ProxyStatus | undefined> {
    return this.#proxy?.status().catch(() => undefined)
  }

  /**
   * Follows the cluster until the signal aborts.
   * @throws AllwriteError configuration if the endpoints cannot be opened
   */
  async run(signal: AbortSignal): Promise<void> {
    for (; !signal.aborted; await delay(pollEveryMs)) {
      if (this.#source?.isCurrent === false) {
        this.#options.log(
          'closing all sessions, because the cluster was recovered or has failed over to another region',
        )
        await this.#close()
      }
      const { feed } = this.#upstream
      // A machine that is starting may have outdated rules.
      if (feed?.report.isUp) await (this.#proxy ? this.#reload(this.#proxy, feed.login) : this.#open(feed))
      this.#source?.update()
      this.#logState()
    }
  }

  /** See {@link Proxy.drain}. */
  async drain(signal: AbortSignal): Promise<number> {
    return (await this.#proxy?.drain(signal)) ?? 0
  }

  #heartbeat(): Heartbeat {
    const { zone, release } = this.#options
    void this.status().then(
      (status) => (this.#clients = status?.endpoints.reduce((sum, one) => sum + one.clients, 0) ?? 0),
    )
    return { host: hostname().replaceAll(/[^ -~]/g, '?'), zone, release, state: this.state, clients: this.#clients }
  }

  #logState(): void {
    const reason = this.whyNotReady
    if (reason === this.#logged.reason || this.isDraining) return
    if (reason === undefined) this.#options.onReady()
    else if (performance.now() - this.#logged.atMs < logEveryMs) return
    else this.#options.log(`waiting: ${reason}`)
    this.#logged = { reason, atMs: performance.now() }
  }

  async #open({ report, login: { keys, files, pool: settings } }: Feed): Promise<void> {
    const { proxy, pool, tls, dir, log } = this.#options
    this.#writeFiles(files)
    this.#source = new RemoteSource({ ...this.#options, upstream: this.#upstream, history: identityOf(report.lineage) })
    const pooling = {
      keys: {
        password: keys.password,
        vouchKey: () => Buffer.from(this.#vouchKey, 'hex'),
        sealKey: Buffer.from(keys.sealKey, 'hex'),
        mockSecret: Buffer.from(keys.mockSecret, 'hex'),
      },
      database,
      hbaFile: join(dir, 'pg_hba.conf'),
      settings: pool,
      ...(tls && { tls: { ...tls, caFile: join(dir, 'root.crt') } }),
    }
    this.#proxy = await startProxy({
      ...proxy,
      id: proxyIdOf(this.#upstream.instance),
      api: this.#source,
      pooling,
      runtime: { settings, endpoints: [] },
      log,
    })
  }

  /** @throws the system's error if a file cannot be written. The proxy must not keep rules that the operator has withdrawn. */
  async #reload(proxy: Proxy, { files, pool: settings }: LoginConfig): Promise<void> {
    const { dir, log } = this.#options
    if (settings !== this.#poolSettings) await proxy.configure({ settings, endpoints: [] })
    this.#poolSettings = settings
    // The system may delete old temporary files.
    const isComplete = Object.entries(files).every(([name, text]) => text === null || existsSync(join(dir, name)))
    if (isComplete && JSON.stringify(files) === this.#writtenFiles) return
    this.#writeFiles(files)
    await proxy.reload().then(
      () => log('configuration reloaded'),
      (thrown: unknown) => log(`configuration was not reloaded: ${AllwriteError.from(thrown).message}`),
    )
  }

  #writeFiles(files: LoginConfig['files']): void {
    for (const [name, text] of Object.entries(files)) {
      const path = join(this.#options.dir, name)
      if (text === null) rmSync(path, { force: true })
      else replaceFileSync(path, text)
    }
    this.#writtenFiles = JSON.stringify(files)
  }

  async #close(): Promise<void> {
    using _ = this.#source
    const proxy = this.#proxy
    this.#proxy = this.#source = undefined
    await proxy?.drain(AbortSignal.abort())
    await proxy?.close()
  }

  async [Symbol.asyncDispose](): Promise<void> {
    using _ = this.#upstream
    await this.#close()
  }
}
