/**
 * Observes the steps of a failover from a worker thread, because fault injection blocks the main thread (writers.mjs). It follows one
 * surviving supervisor's view, and polls the surviving etcd members.
 */
/* oxlint-disable unicorn/require-post-message-target-origin -- threads have no origin */
import { once } from 'node:events'
import { setTimeout as delay } from 'node:timers/promises'
import { Worker, isMainThread, parentPort, workerData } from 'node:worker_threads'
import { Member } from '../dist/journal/etcd/member.js'
import { memberStatus } from '../dist/journal/etcd/messages.js'
import { watchCluster } from '../dist/proxy/cluster-client.js'
import { etcdAddressOf } from '../dist/testing/test-bed/machines.js'

const pollMs = 20

/**
 * Starts to observe the loss of a node. `stop` resolves to the times, on the caller's clock, at which a supervisor took the node out of
 * service (`detected`), a survivor led etcd (`elected`), and the journal named another write node (`moved`).
 */
export const startTimeline = async (survivors, node) => {
  const { port } = new URL(survivors[0].cluster.url)
  const url = `http://${survivors[0].host.address}:${Number(port) + 3}`
  const data = { url, node, etcd: survivors.map(etcdAddressOf), timeOrigin: performance.timeOrigin }
  const worker = new Worker(new URL(import.meta.url), { workerData: data })
  await once(worker, 'message')
  return {
    async stop() {
      worker.postMessage('stop')
      const [times] = await once(worker, 'message')
      await worker.terminate()
      return times
    },
  }
}

if (!isMainThread) {
  const { url, node, etcd, timeOrigin } = workerData
  const times = {}
  const note = (step) => (times[step] ??= performance.now() + performance.timeOrigin - timeOrigin)
  const onView = ({ nodes, writeNodes }) => {
    if (nodes.some(({ id, serving }) => id === node && !serving)) note('detected')
    if (writeNodes?.assignments.some((one) => one.node !== node)) note('moved')
  }
  watchCluster({ url, onView, onLost: () => undefined })
  const poll = async ({ members: [name], tls }) => {
    const member = new Member(name, tls)
    for (; times.elected === undefined; await delay(pollMs)) {
      const asked = member.request('Maintenance/Status', Buffer.alloc(0), AbortSignal.timeout(1_000))
      if ((await asked.then(memberStatus, () => undefined))?.leads) note('elected')
    }
  }
  for (const address of etcd) void poll(address)
  parentPort.postMessage('observing')
  await once(parentPort, 'message')
  parentPort.postMessage(times)
}
