/**
 * Checks that the cluster's ports are free. The check runs before any process starts, so that the error can name the
 * port.
 *
 * @module
 */
import { createServer } from 'node:net'
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import { systemCode } from '../../postgres/index.ts'
import { listenHost, nodePort, nodesMax, portMax } from './options.ts'

/** The retry interval for a port that an exiting process still holds, in ms. */
const againMs = 50

/**
 * @param timeoutMs how long to wait for ports that processes which were just stopped may still hold
 * @throws AllwriteError configuration, naming the first port that is unavailable
 */
export async function requireFreePorts(host: string, ports: readonly number[], timeoutMs = 0): Promise<void> {
  const until = performance.now() + timeoutMs
  for (const port of ports) {
    let code = await tryPort(host, port)
    while (code === 'EADDRINUSE' && performance.now() < until) {
      await delay(againMs)
      code = await tryPort(host, port)
    }
    if (code === undefined) continue
    throw new AllwriteError('configuration', `port ${port} is ${code === 'EADDRINUSE' ? 'in use' : 'not available'}`, {
      detail: `The cluster needs the ports ${ports.join(', ')} on ${host}${code === 'EADDRINUSE' ? '' : ` (${code})`}.`,
      hint: 'Choose different ports with --base-port, or stop the program that uses the port.',
    })
  }
}

/** The distance between the base ports of clusters on one machine. It leaves ports free for additional nodes. */
export const portsApart = 100

/**
 * Returns a base port for a new cluster, `lowest` or higher. All ports that the cluster may need are free.
 * @throws AllwriteError configuration if there is none
 */
export async function findFreeBasePort(lowest: number): Promise<number> {
  const count = nodePort(0, nodesMax) + 1
  for (let port = lowest; port + count <= portMax; port += portsApart) {
    const wanted = Array.from({ length: count }, (_, i) => port + i)
    const isFree = await requireFreePorts(listenHost, wanted).then(
      () => true,
      () => false,
    )
    if (isFree) return port
  }
  throw new AllwriteError('configuration', `could not find free ports above ${lowest}`)
}

function tryPort(host: string, port: number): Promise<string | undefined> {
  return new Promise((resolve) => {
    const server = createServer()
    server.once('error', (error) => resolve(systemCode(error) ?? error.message))
    server.listen({ host, port, exclusive: true }, () => server.close(() => resolve(undefined)))
  })
}
