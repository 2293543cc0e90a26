/**
 * Runs the bank in a worker thread. The supervisor shares the demo's process and makes blocking calls, for example when
 * it kills a node. On the same thread, those would be measured as pauses of the cluster.
 *
 * @module
 */
import { once } from 'node:events'
import { Worker } from 'node:worker_threads'
import { entryPointPath } from '../../installation/paths.ts'
import type { DemoFigures } from '../api.ts'
import { Bank } from './bank.ts'

export class BankThread {
  /** The figures that the thread has reported last. */
  figures: DemoFigures = new Bank('').figures()
  #worker: Worker | undefined

  /** Starts the bank on the cluster endpoint `url`, calls `onStarted` once it runs, and rejects if the thread fails. */
  async run(url: string, onStarted: () => void): Promise<void> {
    const worker = (this.#worker = new Worker(entryPointPath('demo-thread'), { workerData: url }))
    worker.on('message', (figures: DemoFigures) => (this.figures = figures)).once('message', onStarted)
    await once(worker, 'exit')
  }

  /** Ends the thread at once, so that the cluster's shutdown is not counted as errors. */
  stop(): void {
    void this.#worker?.terminate()
  }
}
