/**
 * The RDS API (docs/rds-api.md, ADR 83): the AWS Query protocol at `/` on the supervisor's HTTP port.
 *
 * Contract
 * 1. Every request is signed with an access key, and its policy must allow the action on each resource (server.ts).
 * 2. A change is durable before it is acknowledged (store.ts). A slow change waits in a queue, which the next supervisor
 *    continues (queue.ts).
 * 3. An unknown action or parameter is rejected. It is never ignored.
 * 4. The implementation is loaded at the first request, or if changes are queued.
 *
 * @module
 */
import type { IncomingMessage, ServerResponse } from 'node:http'
import { AllwriteError } from '../../core/errors.ts'
import { targetOf } from '../http/http.ts'
import type { RdsHost } from './host.ts'
import type { RdsServer } from './server.ts'

export interface RdsApi extends Disposable {
  /** Serves the request and returns true if it belongs to the RDS API. */
  serve(request: IncomingMessage, response: ServerResponse): boolean
  /** Starts the queued changes. Call it when the cluster is up, and when the state has changed. */
  changed(): void
  /** Rereads aws.json. */
  reload(): Promise<void>
}

export function createRdsApi(host: RdsHost): RdsApi {
  const closing = new AbortController()
  let server: Promise<RdsServer> | undefined
  const withServer = (use: (loaded: RdsServer) => Promise<void>): void => {
    server ??= import('./server.ts').then(({ openRdsServer }) => openRdsServer(host, closing.signal))
    server.then(use).catch((thrown: unknown) => host.log(`RDS API: ${AllwriteError.from(thrown).message}`))
  }
  return {
    serve(request, response) {
      const { path, query } = targetOf(request)
      const isForm = /^application\/x-www-form-urlencoded\b/i.test(request.headers['content-type'] ?? '')
      if (path !== '/' || !(query.has('Action') || (request.method === 'POST' && isForm))) return false
      withServer((loaded) => loaded.serve(request, response))
      return true
    },
    changed() {
      if (host.machines.rds.stored?.changes.length) withServer((loaded) => loaded.runQueue())
    },
    reload: async () => (await server)?.reload(),
    [Symbol.dispose]: () => closing.abort(),
  }
}
