/**
 * A client for the console's HTTP API that keeps its cookie, as a browser does.
 *
 * @module
 */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { request as httpRequest, type IncomingMessage } from 'node:http'
import { request as httpsRequest, type RequestOptions } from 'node:https'
import { createInterface } from 'node:readline'
import { text } from 'node:stream/consumers'
import type { Cluster } from '#testing/cluster.ts'
import type { Commands, Overview, Queries } from '#console/api.ts'

export class ConsoleClient {
  /** Such as `http://127.0.0.1:15435`. */
  readonly origin: string
  readonly #options: RequestOptions
  cookie = ''

  constructor(origin: string, options: RequestOptions = {}) {
    this.origin = origin
    this.#options = options
  }

  /** Returns a client that has logged in with a link from `allwrite console`. */
  static async byLink(cluster: Cluster, options?: RequestOptions): Promise<ConsoleClient> {
    const [link = '', token = ''] = /\S+#\/login\?token=(\S+)/.exec(await cluster.command(['console'])) ?? []
    const client = new ConsoleClient(new URL(link).origin, options)
    await client.post('login', { token })
    return client
  }

  /** Sends a GET, or a POST if there is a body. */
  async open(path: string, body?: object): Promise<IncomingMessage> {
    const request = (this.origin.startsWith('https') ? httpsRequest : httpRequest)(this.origin + path, {
      ...this.#options,
      agent: false,
      method: body ? 'POST' : 'GET',
      headers: { cookie: this.cookie, 'content-type': 'application/json' },
    })
    request.end(body && JSON.stringify(body))
    const [response] = (await once(request, 'response')) as [IncomingMessage]
    this.cookie = response.headers['set-cookie']?.[0]?.split(';')[0] ?? this.cookie
    return response
  }

  async send(route: string, body?: object): Promise<{ readonly status: number; readonly text: string }> {
    const response = await this.open(`/console/api/${route}`, body)
    return { status: response.statusCode ?? 0, text: await text(response) }
  }

  async get<Route extends keyof Queries>(
    route: Route,
    query: Record<string, string> = {},
  ): Promise<Queries[Route]['response']> {
    return this.#succeed(`${route}?${String(new URLSearchParams(query))}`)
  }

  post<Route extends keyof Commands>(
    route: Route,
    body: Commands[Route]['request'],
  ): Promise<Commands[Route]['response']> {
    return this.#succeed(route, body)
  }

  /** Follows the event stream. */
  async watch(): Promise<{ latest: Overview | undefined; isClosed: boolean } & Disposable> {
    const response = await this.open('/console/api/stream')
    assert.equal(response.statusCode, 200)
    const watch = {
      latest: undefined as Overview | undefined,
      isClosed: false,
      [Symbol.dispose]: () => void response.destroy(),
    }
    createInterface({ input: response })
      .on('line', (line) => line.startsWith('data: ') && (watch.latest = JSON.parse(line.slice(6)) as Overview))
      .on('error', () => undefined)
    response.once('close', () => (watch.isClosed = true))
    return watch
  }

  async #succeed<Response>(route: string, body?: object): Promise<Response> {
    const response = await this.send(route, body)
    assert.equal(response.status, 200, response.text)
    return JSON.parse(response.text) as Response
  }
}
