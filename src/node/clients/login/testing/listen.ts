/**
 * A port with its logins, in the test's own thread.
 *
 * @module
 */
import { createDirectThread } from '../../../../threads/direct.ts'
import { names } from '../../protocol.ts'
import { openNodeNumbers } from '../../../util/shared-state.ts'
import { openPort, type PortOptions } from '../listener.ts'
import { createLogins, type LoginsOptions } from '../logins.ts'

export type ListenerOptions = PortOptions & Omit<LoginsOptions, 'slots' | 'threads'>

export const listen = async (options: ListenerOptions) => {
  const slots = openNodeNumbers()
  const logins = createLogins({ ...options, slots, threads: 1 })
  const { main, worker } = createDirectThread()
  main.sockets.receive(names.clients, logins.serve)
  const port = await openPort(options, [worker])
  const close = (): Promise<void> => {
    port.close()
    return logins.close()
  }
  return {
    ...port,
    get sessions() {
      return slots.get('sessions')
    },
    get waiting() {
      return logins.waiting
    },
    close,
    [Symbol.asyncDispose]: close,
  }
}
