/**
 * Assembles a proxy: its endpoints, the stream of cluster state that feeds them, and its part in choosing the write
 * nodes and the pinned writer.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { entryPointPath } from '../installation/paths.ts'
import { AllwriteError, assert } from '../core/errors.ts'
import { createThrottle } from '../login/throttle.ts'
import { startThreads, usableThreads } from '../threads/group.ts'
import { httpSource, type ClusterSource } from './cluster-client.ts'
import type { EndpointSpec } from './endpoint-spec.ts'
import { ObservedView, unreachableMs } from './observed-view.ts'
import { SharedNumbers } from '../threads/shared-numbers.ts'
import { CommitProgress } from './pool/index.ts'
import { createRuntimeEndpoints, type OpenEndpoint, type RuntimeConfig } from './runtime-endpoints.ts'
import type { ProxyStatus } from './status.ts'
import { names, type Pooling, type ProxyService, type ThreadControl, type ThreadOptions } from './threads/protocol.ts'
import { openSharedEndpoint } from './threads/shared-endpoint.ts'
import { startProxyThread } from './threads/thread.ts'
import { lastSharedPosition, type Branch } from './view.ts'
import { createWriteNodeChoice, rankWriteNodes } from './write-nodes.ts'

export interface ProxyOptions {
  /** Passes a cancel request with an unknown key to other proxies. By default, the cluster source does. */
  readonly forwardCancel?: ForwardCancel
  /** The ID by which the supervisors report that this process is running (login/outcome.ts). Absent if they do not. */
  readonly id?: string
  /** The listen address of pooling endpoints. */
  readonly host: string
  /** If undefined, all endpoints are pass-through. */
  readonly pooling?: Pooling
  readonly endpoints: readonly EndpointSpec[]
  /** The endpoints and settings that {@link Proxy.configure} replaces. */
  readonly runtime?: RuntimeConfig
  /** The cluster's HTTP API, such as `http://127.0.0.1:15435`, or a remote proxy's replacement for it. */
  readonly api: string | ClusterSource
  /** Returns the cluster's HTTP token. Nodes require it to move the pinned writer, except from their own user on their own machine. */
  readonly token?: () => string | undefined
  /** The maximum lag of a reader endpoint's nodes, in journal entries. */
  readonly lagMax?: number
  /** The maximum age of a reader endpoint's data, in ms. */
  readonly staleMsMax?: number
  /** The number of threads that serve clients. If it is 1, the main thread does. @default 1 */
  readonly threads?: number
  readonly log: (message: string) => void
}

export interface Proxy extends AsyncDisposable {
  status(): Promise<ProxyStatus>
  /** Reloads pg_hba.conf and aws.json. @throws AllwriteError configuration; the previous rules stay in effect */
  reload(): Promise<void>
  /** Opens, changes and closes endpoints. Failures are logged. */
  configure(runtime: RuntimeConfig | undefined): Promise<void>
  /** Handles a cancel request that another proxy has received. Returns false if no session has the key. */
  cancel(pid: number, secret: Buffer): Promise<boolean>
  /**
   * Closes the ports, and ends each pooled session between two transactions. When the signal aborts, it ends the rest.
   * @returns the number of those
   */
  drain(signal: AbortSignal): Promise<number>
  close(): Promise<void>
}

/** Pass-through endpoints accept only local clients, because nodes see the proxy's address instead of the client's. */
const passingHost = '127.0.0.1'

/** How long to wait for the cluster's API at start-up, in ms. */
const firstViewWithinMsMax = 30_000

const drainEveryMs = 10

const program = { start: startProxyThread, module: entryPointPath('proxy-thread') }

function threadOptionsOf({ pooling, lagMax, staleMsMax }: ProxyOptions, progress: CommitProgress): ThreadOptions {
  const fixedKeys = ({ password, sealKey, mockSecret }: Pooling['keys']) => ({ password, sealKey, mockSecret })
  return {
    pooling: pooling && { ...pooling, keys: fixedKeys(pooling.keys) },
    bounds: { ...(lagMax !== undefined && { lagMax }), ...(staleMsMax !== undefined && { staleMsMax }) },
    progress: progress.memory,
    writerClients: new SharedNumbers(['clients']).memory,
  }
}

async function drain(open: ReadonlySet<OpenEndpoint>, signal: AbortSignal): Promise<number> {
  for (; ; await delay(drainEveryMs)) {
    const which = signal.aborted ? 'all' : 'idle'
    const counts = await Promise.all([...open].map(({ endpoint }) => endpoint.drain(which)))
    const left = counts.reduce((sum, count) => sum + count, 0)
    if (left === 0 || which === 'all') return left
  }
}

/**
 * Opens a proxy. It begins to listen once the cluster's state is known.
 * @param onLostCommits called if the nodes no longer have commits that its clients may have seen. The proxy must then be closed.
 * @throws AllwriteError configuration if it cannot listen on an address; unavailable if the API does not respond
 */
export async function openProxy(options: ProxyOptions, onLostCommits: () => void): Promise<Proxy> {
  const progress = new CommitProgress()
  const open = new Set<OpenEndpoint>()
  const now = () => performance.now()
  const observed = new ObservedView(now)
  const { pooling, api } = options
  const source = typeof api === 'string' ? httpSource(api, options.token) : api
  const service: ProxyService = {
    log: options.log,
    vouchKey() {
      assert(pooling !== undefined, 'only a pool needs the key')
      return pooling.keys.vouchKey()
    },
    writeNodes: (database) => rankWriteNodes(writeNodes, database),
    verifyWriteNode: (database) => writeNodes.verify(database),
    unreachable(node) {
      if (!observed.markUnreachable(node)) return
      update()
      // A timer may fire slightly early.
      setTimeout(update, unreachableMs + 10).unref()
    },
    forwardCancel: limitCancels(options.forwardCancel ?? source.forwardCancel?.bind(source)),
    reload: async () => void (await Promise.all(controls.map((control) => control.call('reload')))),
  }
  const throttle = createThrottle()
  const count = usableThreads(options.threads ?? 1, options.log)
  const threads = await startThreads(program, count, threadOptionsOf(options, progress), ({ link }) => {
    link.serve(names.proxy, service)
    link.serve(names.throttle, throttle)
  })
  const controls = threads.map(({ link }) => link.remote<ThreadControl>(names.proxy))
  const update = (): void => {
    const { view } = observed
    writeNodes.update(view)
    for (const control of controls) control.notify('update', { ...view, pin: writeNodes.pin, proxy: options.id })
  }
  const writeNodes = createWriteNodeChoice({
    take: source.takeWrites,
    takePinned: source.takeWriter,
    onChange: update,
    now,
    log: options.log,
  })

  const first = Promise.withResolvers<void>()
  let lost: Error | undefined
  let branches: readonly Branch[] | undefined
  const unwatch = source.watch({
    onView: (next) => {
      if (branches && next.branches && progress.seen > lastSharedPosition(branches, next.branches))
        return onLostCommits()
      branches = next.branches ?? branches
      if (!observed.isCurrent) options.log('reconnected to the cluster API')
      observed.report(next)
      update()
      first.resolve()
    },
    onLost: (error) => {
      lost = error
      if (!observed.isCurrent) return
      options.log(`lost connection to the cluster API: ${error.message}`)
      observed.isCurrent = false
      update()
    },
  })
  const start = async (spec: EndpointSpec): Promise<void> => {
    const isPooled = pooling !== undefined && spec.kind !== 'any'
    const host = isPooled ? options.host : passingHost
    open.add({ spec, endpoint: await openSharedEndpoint(threads, { spec, host, isPooled }) })
  }
  const runtime = createRuntimeEndpoints({ fixed: options.endpoints, open, start, log: options.log })
  // The RDS API creates only pooled endpoints, and a pass-through endpoint could not enforce their requirements.
  const configure = async (config: RuntimeConfig | undefined) => pooling && runtime.configure(config)
  const close = async () => {
    unwatch()
    await runtime.close()
    const closing = [...open].map(({ endpoint }) => endpoint.close())
    open.clear()
    await Promise.all(closing)
    await Promise.all(threads.map((thread) => thread.stop()))
  }
  const timer = setTimeout(() => {
    first.reject(
      new AllwriteError(
        'unavailable',
        `the cluster's API${typeof api === 'string' ? ` at ${api}` : ''} is not responding`,
        {
          detail: lost?.message,
          hint: 'Check that the cluster is running. "allwrite status --json" shows the address in the "http" field.',
        },
      ),
    )
  }, firstViewWithinMsMax)
  try {
    await first.promise
    for (const spec of options.endpoints) await start({ settings: options.runtime?.settings ?? {}, ...spec })
    await configure(options.runtime)
  } catch (thrown) {
    await close()
    throw thrown
  } finally {
    clearTimeout(timer)
  }
  return {
    status: async () => ({
      endpoints: await Promise.all([...open].map(({ endpoint }) => endpoint.status())),
      pinnedMoves: writeNodes.pinnedMoves,
      pin: writeNodes.pin,
    }),
    reload: () => service.reload(),
    configure,
    cancel: async (pid, secret) =>
      (await Promise.all([...open].map(({ endpoint }) => endpoint.cancel(pid, secret)))).includes(true),
    drain: (signal) => drain(open, signal),
    close,
    [Symbol.asyncDispose]: close,
  }
}

type ForwardCancel = (pid: number, secret: Buffer) => Promise<void>

/** Anyone can send cancel requests, and each one goes to all proxies. */
const forwardedCancelsMax = 64

function limitCancels(forward: ForwardCancel | undefined): ForwardCancel {
  let pending = 0
  return async (pid, secret) => {
    if (pending >= forwardedCancelsMax) return
    pending++
    await forward?.(pid, secret).catch(() => undefined)
    pending--
  }
}
