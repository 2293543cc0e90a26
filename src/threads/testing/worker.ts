/**
 * The worker of thread.test.ts.
 *
 * @module
 */
import { once } from 'node:events'
import { AllwriteError } from '../../core/errors.ts'
import { SharedNumbers } from '../shared-numbers.ts'
import { runWorker, type Thread } from '../thread.ts'

const serviceOf = ({ link }: Thread) => ({
  echo: (value: unknown) => value,
  fail: (error: Error) => Promise.reject(error),
  apply: (callback: (value: number) => unknown) => callback(20),
  waitForAbort: async (signal: AbortSignal) => void (signal.aborted || (await once(signal, 'abort'))),
  /** Sends each number as a notification, and then asks for all that have arrived. */
  report(numbers: readonly number[]) {
    const list = link.remote<number[]>('list')
    return numbers.map((number) => {
      list.notify('push', number)
      return list.callSync('at', -1)
    })
  },
  count(memory: SharedArrayBuffer, times: number) {
    const shared = new SharedNumbers(['count', 'highest'], memory)
    for (let i = 0; i < times; i++) shared.raise('highest', shared.add('count', 1))
  },
  exit: () => process.exit(3),
})

export type TestService = ReturnType<typeof serviceOf>

await runWorker((main, { fails }: { fails?: boolean }) => {
  if (fails) throw new AllwriteError('configuration', 'the worker cannot start')
  main.link.serve('test', serviceOf(main))
  main.sockets.receive('echo', (socket, tag) => {
    socket.on('error', () => undefined).write(`${tag}:`)
    socket.pipe(socket)
  })
  main.sockets.receive('return', (socket) => socket.once('readable', () => void main.sockets.send('back', socket)))
})
