/**
 * The worker threads that serve the clients of a proxy or an agent. The main thread accepts each connection and moves
 * it to a worker (socket-transfer.ts). The two threads then call each other (link.ts), and share the few numbers that
 * must never be out of date (shared-numbers.ts).
 *
 * Failure cases: if a worker fails or exits, the main thread throws an uncaught error. The process then ends, and
 * recovers as it does after any crash.
 *
 * @module
 */
import { Worker, workerData } from 'node:worker_threads'
import { AllwriteError } from '../core/errors.ts'
import { DescriptorPipe } from './descriptor-pipe.ts'
import { createLinkEnds, ThreadLink, type Link, type LinkEnd } from './link.ts'
import { SocketTransfer } from './socket-transfer.ts'
import { decode, encode } from './values.ts'

/** The other thread, as one side sees it. */
export interface Thread {
  readonly link: Link
  readonly sockets: Pick<SocketTransfer, 'send' | 'receive'>
}

export interface WorkerThread extends Thread {
  /** Ends the thread and closes its connections. Pending calls never settle. */
  stop(): Promise<void>
}

/** A worker gets the stack of the main thread, so that both can handle the same depth of nesting. */
export const resourceLimits = { stackSizeMb: 1.15 }

interface StartData {
  readonly end: LinkEnd
  readonly pipePath: string
  readonly options: unknown
}

/**
 * Starts a worker whose module calls {@link runWorker}, and resolves when it is ready.
 * @param options copied to the worker (values.ts)
 * @param setUp serves the main thread's objects, before the worker can call them
 */
export const startWorker = async (
  module: string,
  options: unknown,
  setUp: (thread: Thread) => void,
): Promise<WorkerThread> => {
  const ends = createLinkEnds()
  const failed = Promise.withResolvers<never>()
  let onFailure: (error: Error) => void = failed.reject
  let worker: Worker | undefined
  const stop = async (): Promise<void> => {
    onFailure = () => undefined
    await worker?.terminate()
  }
  try {
    const pipe = await DescriptorPipe.accept((pipePath) => {
      const data: StartData = { end: ends.worker, pipePath, options: encode(options) }
      worker = new Worker(module, {
        workerData: data,
        resourceLimits,
        transferList: [ends.worker.port, ends.worker.syncPort],
      })
      worker.on('error', (error: Error) => onFailure(error))
      worker.on('exit', (code) => onFailure(new AllwriteError('internal', `a worker thread exited with code ${code}`)))
      return failed.promise
    })
    const link = new ThreadLink(ends.main)
    const thread = { link, sockets: new SocketTransfer(link, pipe), stop }
    setUp(thread)
    await Promise.race([link.remote<{ start(): void }>('worker').call('start'), failed.promise])
    onFailure = (error) => {
      throw error
    }
    return thread
  } catch (error) {
    await stop()
    throw error
  }
}

/** Runs in a worker's module. @param start serves the worker's objects; if it fails, so does {@link startWorker} */
export const runWorker = async (start: (main: Thread, options: never) => void | Promise<void>): Promise<void> => {
  const { end, pipePath, options } = workerData as StartData
  const pipe = await DescriptorPipe.connect(pipePath)
  const link = new ThreadLink(end)
  const main = { link, sockets: new SocketTransfer(link, pipe) }
  link.serve('worker', { start: () => start(main, decode(options) as never) })
}
