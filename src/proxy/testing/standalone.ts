/**
 * Endpoints that listen in the test's own thread, without the rest of a proxy.
 *
 * @module
 */
import { createEndpoint, type Endpoint, type EndpointOptions } from '../endpoint.ts'
import { listen, type Address } from '../listen.ts'
import { createPool, type Pool as UnboundPool, type PoolOptions } from '../pool/pool.ts'

export type { PoolOptions }
type Listening<Inner> = Inner & AsyncDisposable & { readonly port: number }
export type Pool = Listening<UnboundPool>

async function open<Inner extends Pick<Endpoint, 'accept' | 'close'>>(
  address: Address,
  create: (port: number) => Inner,
): Promise<Listening<Inner>> {
  const listener = await listen(address, (socket) => inner.accept(socket))
  const inner = create(listener.port)
  const closeInner = inner.close.bind(inner)
  const close = (): Promise<void> => {
    listener.close()
    return closeInner()
  }
  return Object.assign(inner, { port: listener.port, close, [Symbol.asyncDispose]: close })
}

export const openPool = (options: PoolOptions): Promise<Pool> =>
  open(options, (port) => createPool({ ...options, port }))

export const startEndpoint = (options: EndpointOptions & Address): Promise<Listening<Endpoint>> =>
  open(options, () => createEndpoint(options))
