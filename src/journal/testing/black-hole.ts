/**
 * A loopback port that answers no TCP handshake, like a machine without power. Its listener never accepts, and the kernel drops every
 * SYN once the queue is full.
 *
 * @module
 */
import { once } from 'node:events'
import { connect } from 'node:net'
import { Worker } from 'node:worker_threads'

const backlog = 1

const listener = `
  const { parentPort } = require('node:worker_threads')
  const server = require('node:net').createServer().listen({ host: '127.0.0.1', port: 0, backlog: ${backlog} }, () => {
    parentPort.postMessage(server.address().port)
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0)
  })`

export async function openBlackHole(): Promise<{ readonly port: number } & AsyncDisposable> {
  const worker = new Worker(listener, { eval: true })
  const port = Number((await once(worker, 'message'))[0])
  // Linux queues one connection more than the backlog.
  const queued = Array.from({ length: backlog + 1 }, () => connect({ host: '127.0.0.1', port }))
  await Promise.all(queued.map((socket) => once(socket, 'connect')))
  return {
    port,
    async [Symbol.asyncDispose]() {
      for (const socket of queued) socket.destroy()
      await worker.terminate()
    },
  }
}
