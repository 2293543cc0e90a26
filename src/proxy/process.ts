/**
 * Assembles a proxy: its endpoints, the stream of cluster state that feeds them, and its part in choosing the write
 * nodes and the pinned writer.
 *
 * @module
 */
import { dirname, join } from 'node:path'
import type { PoolActivity } from './pool/activity.ts'
import { createAwsConfigSource } from '../aws/config.ts'
import { deferred } from '../core/deferred.ts'
import { AllwriteError } from '../core/errors.ts'
import { requestWriteNodeMove, requestWriterTakeover, watchCluster } from './cluster-client.ts'
import type { EndpointKind } from './contract.ts'
import { startEndpoint } from './endpoint.ts'
import type { EndpointSpec } from './endpoint-spec.ts'
import { createPinnedWriter } from './pinned-writer.ts'
import { createRoutes } from './routes.ts'
import { createRuntimeEndpoints, isPool, type OpenEndpoint, type RuntimeConfig } from './runtime-endpoints.ts'
import { openHbaSource } from '../login/hba-source.ts'
import { createThrottle } from '../login/throttle.ts'
import { openTlsSource, type TlsFiles } from '../login/tls.ts'
import type { ProxyKeys } from '../login/proxy-token.ts'
import {
  openPool,
  CommitProgress,
  type FailoverCounts,
  type Pool,
  type PoolOptions,
  type PoolSettings,
} from './pool/index.ts'
import { createWriteNodeChoice } from './write-nodes.ts'
import { emptyView, type ClusterView } from './view.ts'

/** The options of pooling endpoints, which are all endpoints except those of kind `any`. */
export interface Pooling {
  readonly keys: ProxyKeys
  /** The cluster's first database. */
  readonly database: string
  /** Read at the start, and again by {@link Proxy.reload}. So is the file aws.json in the same directory. */
  readonly hbaFile: string
  readonly tls?: TlsFiles
  readonly settings?: Partial<PoolSettings>
}

export interface ProxyOptions {
  /** The listen address of pooling endpoints. */
  readonly host: string
  /** If undefined, all endpoints are pass-through. */
  readonly pooling?: Pooling
  readonly endpoints: readonly EndpointSpec[]
  /** The endpoints and settings that {@link Proxy.configure} replaces. */
  readonly runtime?: RuntimeConfig
  /** The cluster's HTTP API: `http://127.0.0.1:15435`. */
  readonly api: string
  /** Returns the cluster's HTTP token. Nodes require it to move the pinned writer, except from their own user on their own machine. */
  readonly token?: () => string | undefined
  /** The maximum lag of a reader endpoint's nodes, in journal entries. */
  readonly lagMax?: number
  /** The maximum age of a reader endpoint's data, in ms. */
  readonly staleMsMax?: number
  readonly log: (message: string) => void
}

export interface ProxyStatus {
  /** The endpoints as this proxy sees them. If it has lost contact with the cluster, this is based on its last view. */
  readonly endpoints: readonly {
    readonly name: string
    readonly kind: EndpointKind
    readonly port: number
    readonly clients: number
    readonly waiting: number
    /** The number of open connections to each node. */
    readonly connections: readonly (readonly [node: number, count: number])[]
    /** Undefined for a pass-through endpoint. */
    readonly pool?: PoolStatus
  }[]
  /** The number of writer moves since the proxy started. */
  readonly pinnedMoves: number
  readonly pin: { readonly epoch: number; readonly node: number }
}

export interface PoolStatus {
  /** Absent if the proxy belongs to an earlier release. */
  readonly activity?: PoolActivity
  readonly failovers: FailoverCounts
  readonly pins: readonly (readonly [reason: string, sessions: number])[]
  readonly balancing: {
    readonly atHome: number
    readonly saved: number
    readonly homes: readonly { readonly database: string; readonly table: string; readonly node: number }[]
  }
}

export interface Proxy extends AsyncDisposable {
  status(): ProxyStatus
  /** Reloads pg_hba.conf and aws.json. @throws AllwriteError configuration; the previous rules stay in effect */
  reload(): Promise<void>
  /** Opens, changes and closes endpoints. Failures are logged. */
  configure(runtime: RuntimeConfig | undefined): Promise<void>
  close(): Promise<void>
}

/** Pass-through endpoints accept only local clients, because nodes see the proxy's address instead of the client's. */
const passingHost = '127.0.0.1'

/** How long to wait for the cluster's API at start-up, in ms. */
const firstViewWithinMsMax = 30_000

/**
 * Starts a proxy. It begins to listen once the cluster's state is known.
 * @throws AllwriteError configuration if it cannot listen on an address; unavailable if the API does not respond
 */
export async function startProxy(options: ProxyOptions): Promise<Proxy> {
  let view = emptyView
  let connected = true
  const open = new Set<OpenEndpoint>()
  const now = () => performance.now()
  const known = (): ClusterView => ({ ...view, pin: writer.pin })
  const update = () => {
    for (const { routes } of open) routes.update(known())
  }
  const writer = createPinnedWriter({
    take: (node, epoch) => requestWriterTakeover(node, epoch, options.token?.()),
    onChange: update,
    now,
    log: options.log,
  })
  const writeNodes = createWriteNodeChoice({
    take: (node, move) => requestWriteNodeMove(node, move, options.token?.()),
    now,
    log: options.log,
  })

  const first = deferred<void>()
  let lost: Error | undefined
  const unwatch = watchCluster({
    url: options.api,
    onView: (next) => {
      if (!connected) options.log('reconnected to the cluster API')
      connected = true
      view = next
      writeNodes.update(next)
      writer.update(next)
      update()
      first.resolve()
    },
    onLost: (error) => {
      lost = error
      if (connected) options.log(`lost connection to the cluster API: ${error.message}`)
      connected = false
    },
  })
  let pools: Pools | undefined
  const start = async (spec: EndpointSpec): Promise<void> => {
    const routes = createRoutes({
      kind: spec.kind,
      now,
      writeNodes,
      ...(spec.members === undefined ? {} : { members: new Set(spec.members) }),
      ...(spec.excluded === undefined ? {} : { excluded: new Set(spec.excluded) }),
      ...(options.lagMax === undefined ? {} : { lagMax: options.lagMax }),
      ...(options.staleMsMax === undefined ? {} : { staleMsMax: options.staleMsMax }),
      ...(spec.kind === 'pinned' ? { onWanted: () => writer.wanted() } : {}),
    })
    routes.update(known())
    const settings = { ...options.pooling?.settings, ...spec.settings }
    const endpoint =
      pools && spec.kind !== 'any'
        ? await openPool({ ...pools.options, ...spec, settings, host: options.host, routes })
        : await startEndpoint({ host: passingHost, port: spec.port, tls: () => view.tls, routes })
    open.add({ spec, routes, endpoint })
    routes.update(known())
  }
  const runtime = createRuntimeEndpoints({ fixed: options.endpoints, open, start, log: options.log })
  // The RDS API creates only pooled endpoints, and a pass-through endpoint could not enforce their requirements.
  const configure = async (config: RuntimeConfig | undefined) => pools && runtime.configure(config)
  const close = async () => {
    unwatch()
    writer.close()
    await runtime.close()
    await Promise.all([...open].map(({ endpoint }) => endpoint.close()))
  }
  const timer = setTimeout(() => {
    first.reject(
      new AllwriteError('unavailable', `the cluster's API at ${options.api} is not responding`, {
        detail: lost?.message,
        hint: 'Check that the cluster is running. "allwrite status --json" shows the address in the "http" field.',
      }),
    )
  }, firstViewWithinMsMax)
  try {
    await first.promise
    pools = options.pooling && (await poolsOf(options.pooling, options.log))
    for (const spec of options.endpoints) await start({ settings: options.runtime?.settings ?? {}, ...spec })
    await configure(options.runtime)
  } catch (thrown) {
    await close()
    throw thrown
  } finally {
    clearTimeout(timer)
  }
  return {
    status: () => ({
      endpoints: [...open].map(({ spec, routes, endpoint }) => ({
        name: spec.name,
        kind: spec.kind,
        port: endpoint.port,
        waiting: endpoint.waiting,
        connections: [...routes.connections()],
        ...(isPool(endpoint) ? { clients: endpoint.size, pool: poolStatus(endpoint) } : { clients: endpoint.clients }),
      })),
      pinnedMoves: writer.moves,
      pin: writer.pin,
    }),
    reload: async () => pools?.options.reload(),
    configure,
    close,
    [Symbol.asyncDispose]: close,
  }
}

function poolStatus(pool: Pool): PoolStatus {
  const { atHome, saved, tables } = pool.balancing
  const homes = tables.flatMap(({ database, table, node }) => (node === undefined ? [] : [{ database, table, node }]))
  return {
    failovers: { ...pool.failovers },
    pins: [...pool.pins()],
    activity: pool.activity(),
    balancing: { atHome, saved, homes },
  }
}

interface Pools {
  /** The options that all pools of this process share. */
  readonly options: Omit<PoolOptions, 'host' | 'port' | 'routes'>
}

/** @throws AllwriteError configuration if pg_hba.conf or the TLS files are unusable */
async function poolsOf({ keys, database, hbaFile, tls }: Pooling, log: ProxyOptions['log']): Promise<Pools> {
  const hba = await openHbaSource(hbaFile)
  const aws = createAwsConfigSource(join(dirname(hbaFile), 'aws.json'))
  // An invalid aws.json must not prevent a restart. No AWS identity can log in until it is corrected.
  await aws.reload().catch((thrown: unknown) => log(`aws.json was not loaded: ${AllwriteError.from(thrown).message}`))
  const report = (fields: object, message: string): void => log(`${message} ${JSON.stringify(fields)}`)
  return {
    options: {
      keys,
      database,
      rules: () => hba.rules(),
      awsConfig: () => aws.current(),
      reload: async () => void (await Promise.all([hba.reload(), aws.reload()])),
      throttle: createThrottle(),
      progress: new CommitProgress(),
      ...(tls && {
        tls: await openTlsSource(tls, ({ message }) => log(`TLS files could not be reloaded: ${message}`)),
      }),
      log: { info: report, warn: report },
    },
  }
}
