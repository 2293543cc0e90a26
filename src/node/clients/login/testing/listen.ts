/**
 * A port with its logins, in the test's own thread.
 *
 * @module
 */
import { openNodeNumbers } from '../../../util/shared-state.ts'
import { openPort, type PortOptions } from '../listener.ts'
import { createLogins, type LoginsOptions } from '../logins.ts'

export type ListenerOptions = PortOptions & Omit<LoginsOptions, 'slots' | 'threads'>

export const listen = async (options: ListenerOptions) => {
  const slots = openNodeNumbers()
  const logins = createLogins({ ...options, slots, threads: 1 })
  const port = await openPort(options, [
    (socket) => new Promise((closed) => logins.serve(socket.once('close', closed))),
  ])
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
