/**
 * Runs operations in the worker thread (worker/main.ts), which starts with the first one. Loading an AWS SDK takes about
 * 0.4 s of CPU time, during which the agent's own thread would appear to have failed.
 *
 * @module
 */
import { Worker } from 'node:worker_threads'
import { entryPointPath } from '../../../installation/paths.ts'
import { callError } from './errors.ts'
import type { Operations, WorkerRequest, WorkerResponse } from './worker/main.ts'

/**
 * Runs one operation. If the signal aborts, the operation is cancelled, and the promise settles once it has stopped.
 * @throws AllwriteError
 */
export type RunInWorker = <Name extends keyof Operations>(
  operation: Name,
  input: Parameters<Operations[Name]>[0],
  signal?: AbortSignal,
) => Promise<Awaited<ReturnType<Operations[Name]>>>

/** A small young generation makes the worker release the buffers of an export soon. */
const resourceLimits = { maxYoungGenerationSizeMb: 4 }

export function createWorkerClient(onFailure: (error: unknown) => void): RunInWorker {
  const pending = new Map<number, (response: WorkerResponse) => void>()
  let worker: Worker | undefined
  let lastId = 0

  const start = (): Worker => {
    const started = new Worker(entryPointPath('aws-thread'), { resourceLimits })
    started.on('message', (response: WorkerResponse) => pending.get(response.id)?.(response))
    started.on('error', onFailure)
    started.on('exit', () => {
      worker = undefined
      const error = {
        sqlState: '58000',
        message: 'the AWS client thread failed',
        detail: undefined,
        hint: 'See agent.log.',
      }
      for (const [id, settle] of pending) settle({ id, error })
    })
    started.unref()
    return started
  }

  return (operation, input, signal) =>
    new Promise((resolve, reject) => {
      signal?.throwIfAborted()
      const thread = (worker ??= start())
      const id = ++lastId
      const send = (request: WorkerRequest): void => thread.postMessage(request, [])
      const cancel = (): void => send({ id })
      pending.set(id, ({ result, error }) => {
        pending.delete(id)
        signal?.removeEventListener('abort', cancel)
        if (error) reject(callError(error.sqlState, error.message, error))
        else resolve(result as never)
      })
      signal?.addEventListener('abort', cancel)
      send({ id, call: { operation, input } })
    })
}
