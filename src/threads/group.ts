/**
 * Starts the threads that serve a process's clients, and distributes connections among them.
 *
 * @module
 */
import type { Socket } from 'node:net'
import { canPassSockets } from './descriptor-pipe.ts'
import { createDirectThread } from './direct.ts'
import { startWorker, type Thread, type WorkerThread } from './thread.ts'

/** A thread's number, from 0, and the number of threads. */
export interface ThreadPlace {
  readonly index: number
  readonly count: number
}

export interface ThreadProgram<Options> {
  readonly start: (main: Thread, options: Options & ThreadPlace) => Promise<void>
  /** The path of the module that passes `start` to `runWorker`. */
  readonly module: string
}

/** Returns the number of threads to start, which is 1 if this Node.js cannot move a connection to another thread. */
export function usableThreads(wanted: number, warn: (message: string) => void): number {
  if (wanted === 1 || canPassSockets()) return wanted
  warn(
    `using one thread instead of ${wanted}, because Node.js ${process.version} cannot pass connections between threads`,
  )
  return 1
}

/**
 * Starts `count` workers. If `count` is 1, the program runs in the main thread instead.
 * @param setUp serves the main thread's objects to one thread
 */
export const startThreads = async <Options extends object>(
  program: ThreadProgram<NoInfer<Options>>,
  count: number,
  options: Options,
  setUp: (thread: Thread, index: number) => void,
): Promise<readonly WorkerThread[]> => {
  if (count === 1) {
    const { worker, main } = createDirectThread()
    setUp(worker, 0)
    await program.start(main, { ...options, index: 0, count })
    return [{ ...worker, stop: () => Promise.resolve() }]
  }
  const starting = Array.from({ length: count }, (_, index) =>
    startWorker(program.module, { ...options, index, count }, (thread) => setUp(thread, index)),
  )
  return Promise.all(starting).catch(async (error: unknown) => {
    await Promise.allSettled(starting.map(async (thread) => (await thread).stop()))
    throw error
  })
}

/**
 * Returns a function that gives each paused socket to the thread that has the fewest of this destination.
 * @param socketsMax sockets beyond about this number are closed unread
 */
export const distributeSockets = (
  threads: readonly Thread[],
  destination: string,
  socketsMax = Infinity,
): ((socket: Socket) => void) => {
  const loads = threads.map(({ sockets }) => ({ sockets, open: 0 }))
  return (socket) => {
    const least = loads.reduce((best, other) => (other.open < best.open ? other : best))
    if (least.open * loads.length >= socketsMax) {
      socket.destroy()
      return
    }
    least.open += 1
    void least.sockets.send(destination, socket).then(() => (least.open -= 1))
  }
}
