/**
 * The writers of src/testing/load.ts in a thread of their own: whoever strikes runs programs and reads /proc, and writers that wait for that
 * would show gaps which are not the cluster's.
 */
/* oxlint-disable unicorn/require-post-message-target-origin -- threads have no origin */
import { once } from 'node:events'
import { Worker, isMainThread, parentPort, workerData } from 'node:worker_threads'
import { startLoad } from '../dist/testing/load.js'

/** Ids begin anew with each call: the table has to be empty. `stop` resolves to the load, by the caller's clock. */
export const startWriters = async (urls) => {
  const worker = new Worker(new URL(import.meta.url), { workerData: { urls, timeOrigin: performance.timeOrigin } })
  await once(worker, 'message')
  return {
    async stop() {
      worker.postMessage('stop')
      const [load] = await once(worker, 'message')
      return load
    },
  }
}

if (!isMainThread) {
  const { urls, timeOrigin } = workerData
  const load = startLoad(urls)
  parentPort.postMessage('writing')
  await once(parentPort, 'message')
  await load.stop()
  const ahead = performance.timeOrigin - timeOrigin
  const acknowledged = load.acknowledged.map((one) => ({ ...one, at: one.at + ahead }))
  parentPort.postMessage({ urls, acknowledged, errors: load.errors })
}
