/**
 * Runs a worker's code in the main thread. The two sides use the same interface as real threads, but every call is an
 * ordinary function call, and nothing is copied.
 *
 * @module
 */
import { closedError, type Link, type ServiceName } from './link.ts'
import type { SocketHandler } from './socket-transfer.ts'
import type { Thread } from './thread.ts'

interface Side {
  readonly services: Map<ServiceName, object>
  readonly handlers: Map<string, SocketHandler>
}

const linkOf = (own: Side, other: Side): Link => ({
  serve(name, service) {
    own.services.set(name, service)
    return () => void (own.services.get(name) === service && own.services.delete(name))
  },
  remote(name) {
    const invoke = (method: string, args: unknown[]): never => {
      const service = other.services.get(name) as Record<string, (...args: unknown[]) => never> | undefined
      if (service?.[method] === undefined) throw closedError(name, method)
      return service[method](...args)
    }
    return {
      call: async (method, ...args): Promise<never> => invoke(method, args),
      notify: (method, ...args) => void (other.services.has(name) && invoke(method, args)),
      callSync: (method, ...args) => invoke(method, args),
    }
  },
  flush: () => undefined,
})

const threadOf = (own: Side, other: Side): Thread => ({
  link: linkOf(own, other),
  sockets: {
    receive(destination, handler) {
      own.handlers.set(destination, handler)
      return () => void own.handlers.delete(destination)
    },
    send: (destination, socket, tag?: number) =>
      new Promise((resolve) => {
        socket.once('close', () => resolve())
        const handler = other.handlers.get(destination)
        if (handler === undefined) socket.destroy()
        else handler(socket, tag ?? 0)
      }),
  },
})

/** Returns each side as the other one sees it. */
export const createDirectThread = (): { readonly worker: Thread; readonly main: Thread } => {
  const createSide = (): Side => ({ services: new Map(), handlers: new Map() })
  const [main, worker] = [createSide(), createSide()]
  return { worker: threadOf(main, worker), main: threadOf(worker, main) }
}
