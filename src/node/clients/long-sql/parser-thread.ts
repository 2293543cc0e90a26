/**
 * Classifies long SQL strings in a thread of their own, so that the session thread goes on serving its other clients.
 *
 * Contract
 * 1. The thread takes one string at a time. It starts on first use and ends when idle, which frees the parser's memory.
 * 2. If the thread fails, only the calls that wait for it fail.
 *
 * @module
 */
import { Worker } from 'node:worker_threads'
import { AllwriteError } from '../../../core/errors.ts'
import { entryPointPath } from '../../../installation/paths.ts'
import { createLinkEnds, ThreadLink } from '../../../threads/link.ts'
import { resourceLimits } from '../../../threads/thread.ts'
import type { ClassifiedQuery } from '../../statement/contract.ts'
import { parserServiceName, type CatalogService, type Job, type ParserService } from './protocol.ts'

const idleMsMax = 30_000

interface Running {
  readonly worker: Worker
  readonly link: ThreadLink
}

export class ParserThread implements Disposable {
  #running: Running | undefined
  /** The function that fails each pending call. */
  readonly #pending = new Set<(error: Error) => void>()
  #idle: NodeJS.Timeout | undefined
  #jobs = 0

  /** @throws AllwriteError internal if the thread fails; any error of the catalog */
  async classify(job: Job, catalog: CatalogService): Promise<ClassifiedQuery> {
    clearTimeout(this.#idle)
    const { link } = (this.#running ??= this.#start())
    const name = ++this.#jobs
    const stopServing = link.serve(name, catalog)
    const { promise, resolve, reject } = Promise.withResolvers<ClassifiedQuery>()
    this.#pending.add(reject)
    link.remote<ParserService>(parserServiceName).call('classify', job, name).then(resolve, reject)
    try {
      return await promise
    } finally {
      stopServing()
      this.#pending.delete(reject)
      clearTimeout(this.#idle)
      if (this.#pending.size === 0) this.#idle = setTimeout(() => this[Symbol.dispose](), idleMsMax).unref()
    }
  }

  #start(): Running {
    const ends = createLinkEnds()
    const transferList = [ends.worker.port, ends.worker.syncPort]
    const worker = new Worker(entryPointPath('parser-thread'), {
      workerData: ends.worker,
      resourceLimits,
      transferList,
    })
    worker.on('error', (cause) => this.#running?.worker === worker && this.#stop(cause))
    return { worker, link: new ThreadLink(ends.main) }
  }

  #stop(cause?: unknown): void {
    void this.#running?.worker.terminate()
    this.#running = undefined
    for (const fail of this.#pending) fail(new AllwriteError('internal', 'the agent’s parser failed', { cause }))
  }

  [Symbol.dispose](): void {
    this.#stop()
  }
}
