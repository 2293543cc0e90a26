/**
 * Runs the bank in a worker thread. The supervisor shares the demo's process and makes blocking calls, for example when
 * it kills a node. On the same thread, those would be measured as pauses of the cluster.
 *
 * @module
 */
import { once } from 'node:events'
import { isMainThread, parentPort, Worker, workerData } from 'node:worker_threads'
import type { DemoFigures } from '../api.ts'
import { Bank } from './bank.ts'

const reportEveryMs = 100

export class BankThread {
  /** The figures that the thread has reported last. */
  figures: DemoFigures = new Bank('').figures()
  #worker: Worker | undefined

  /** Starts the bank on the cluster endpoint `url`, calls `onStarted` once it runs, and rejects if the thread fails. */
  async run(url: string, onStarted: () => void): Promise<void> {
    const worker = (this.#worker = new Worker(new URL(import.meta.url), { workerData: url }))
    worker.on('message', (figures: DemoFigures) => (this.figures = figures)).once('message', onStarted)
    await once(worker, 'exit')
  }

  /** Ends the thread at once, so that the cluster's shutdown is not counted as errors. */
  stop(): void {
    void this.#worker?.terminate()
  }
}

if (!isMainThread) {
  const bank = new Bank(workerData as string)
  await bank.start()
  setInterval(() => parentPort?.postMessage(bank.figures(), []), reportEveryMs)
}
