/**
 * The HTTP port of a machine that is waiting for its peers. It is alive, and fails every other check.
 *
 * @module
 */
import { createServer } from 'node:http'
import { machineLivenessPath } from '../model/health.ts'
import { listenOn, sendJson, targetOf } from '../http/http.ts'

/** @throws AllwriteError configuration if the server cannot listen on the address */
export async function serveWaiting(host: string, port: number, reason: () => string): Promise<AsyncDisposable> {
  const server = createServer((request, response) => {
    const code = targetOf(request).path === machineLivenessPath ? 200 : 503
    sendJson(response, code, { state: 'starting', message: reason() })
  })
  await listenOn(server, host, port)
  return {
    [Symbol.asyncDispose]: () =>
      new Promise((resolve) => {
        server.close(() => resolve())
        server.closeAllConnections()
      }),
  }
}
