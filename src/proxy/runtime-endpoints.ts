/**
 * Opens, changes and closes endpoints while the proxy runs. The RDS API defines them.
 *
 * @module
 */
import { AllwriteError } from '../core/errors.ts'
import type { EndpointSpec } from './endpoint-spec.ts'
import type { PoolSettings } from './pool/index.ts'
import type { SharedEndpoint } from './threads/shared-endpoint.ts'

export interface RuntimeConfig {
  /** Overrides the pool settings of every endpoint that has none of its own. */
  readonly settings: Partial<PoolSettings>
  readonly endpoints: readonly EndpointSpec[]
}

export interface OpenEndpoint {
  spec: EndpointSpec
  readonly endpoint: SharedEndpoint
}

export interface RuntimeEndpointsOptions {
  /** The endpoints that the proxy was started with. They stay open. */
  readonly fixed: readonly EndpointSpec[]
  /** All open endpoints. */
  readonly open: Set<OpenEndpoint>
  /** Opens an endpoint and adds it to `open`. */
  readonly start: (spec: EndpointSpec) => Promise<void>
  readonly log: (message: string) => void
}

export interface RuntimeEndpoints {
  /** Applies the configuration, and logs failures. An endpoint whose port is in use is opened when the port is free. */
  configure(config: RuntimeConfig | undefined): Promise<void>
  /** Resolves when no change is in progress, and prevents further ones. */
  close(): Promise<void>
}

const retryMs = 5_000

export function createRuntimeEndpoints({ fixed, open, start, log }: RuntimeEndpointsOptions): RuntimeEndpoints {
  let wanted: readonly EndpointSpec[] = []
  let applying = Promise.resolve()
  let retry: NodeJS.Timeout | undefined
  let isClosed = false

  const apply = async (): Promise<void> => {
    clearTimeout(retry)
    const specs = wanted
    for (const current of open) {
      const { name, kind, port } = current.spec
      if (specs.some((spec) => spec.name === name && spec.kind === kind && spec.port === port)) continue
      open.delete(current)
      await current.endpoint.close()
    }
    for (const spec of specs) {
      const current = [...open].find((one) => one.spec.name === spec.name && one.spec.port === spec.port)
      try {
        if (current === undefined) await start(spec)
        else await change(current, spec)
      } catch (thrown) {
        log(`could not configure ${spec.name}: ${AllwriteError.from(thrown).message}`)
        clearTimeout(retry)
        retry = setTimeout(() => void schedule(), retryMs).unref()
      }
    }
  }
  const schedule = (): Promise<void> => (applying = applying.then(() => (isClosed ? undefined : apply())))

  return {
    configure({ settings, endpoints } = { settings: {}, endpoints: [] }) {
      wanted = [...fixed, ...endpoints].map((spec) => ({ settings, ...spec }))
      return schedule()
    },
    close() {
      isClosed = true
      return applying.then(() => clearTimeout(retry))
    },
  }
}

async function change(current: OpenEndpoint, spec: EndpointSpec): Promise<void> {
  // Applying an unchanged definition would undo a SET in the admin database.
  if (JSON.stringify(current.spec) === JSON.stringify(spec)) return
  await current.endpoint.change(spec)
  current.spec = spec
}
