/**
 * Request and response handling shared by the HTTP servers. Access control is in http-access.ts.
 *
 * @module
 */
import type { IncomingMessage, Server, ServerResponse } from 'node:http'
import { AllwriteError } from '../../core/errors.ts'
import { checkWriteAccess, type Denial, type HttpAccess } from './http-access.ts'
import { fieldsOf, type Fields } from '../json.ts'

/** The maximum size of a request body. Valid bodies are very short. */
const bodyBytesMax = 4_096

/** @throws AllwriteError configuration if the server cannot listen on the address */
export const listenOn = (server: Server, host: string, port: number): Promise<void> =>
  new Promise((resolve, reject) => {
    server.once('error', (cause) => {
      const details = { detail: cause.message, hint: 'Choose different ports with --base-port.', cause }
      reject(new AllwriteError('configuration', `could not listen on ${host}:${port}`, details))
    })
    server.listen({ host, port }, resolve)
  })

export function sendJson(response: ServerResponse, code: number, value: object): void {
  send(response, code, 'application/json', `${JSON.stringify(value)}\n`)
}

export function send(response: ServerResponse, code: number, type: string, text: string): void {
  response.writeHead(code, {
    'content-type': type,
    'content-length': Buffer.byteLength(text),
    'cache-control': 'no-store',
  })
  response.end(response.req.method === 'HEAD' ? undefined : text)
}

/** Returns the path and query parameters of a request. It does not throw on a malformed URL. */
export function targetOf(request: IncomingMessage): { readonly path: string; readonly query: URLSearchParams } {
  const [path = '/', query = ''] = (request.url ?? '/').split('?', 2)
  return { path, query: new URLSearchParams(query) }
}

/** Returns true for read-only methods. Load balancers use HEAD and OPTIONS as well as GET. */
export const isReadRequest = ({ method }: IncomingMessage): boolean =>
  method === 'GET' || method === 'HEAD' || method === 'OPTIONS'

export function deny(response: ServerResponse, { status, ...body }: Denial): void {
  if (status === 401) response.setHeader('www-authenticate', 'Bearer realm="allwrite"')
  sendJson(response, status, body)
}

/** @throws AllwriteError configuration if the body is not a small JSON document */
async function readBody(request: IncomingMessage): Promise<Fields> {
  if (!/^application\/json\b/.test(request.headers['content-type'] ?? ''))
    throw refused('the content type must be application/json')
  let text = ''
  request.setEncoding('utf8')
  for await (const chunk of request) {
    text += String(chunk)
    if (text.length > bodyBytesMax) throw refused('the body is too long')
  }
  try {
    return fieldsOf(text === '' ? {} : JSON.parse(text))
  } catch {
    throw refused('the body is not valid JSON')
  }
}

const refused = (why: string): AllwriteError => new AllwriteError('configuration', `invalid request: ${why}`)

/** Serves a request that changes state: checks access, passes the JSON body to `change`, and responds with its result or error. */
export function serveWriteRequest(
  response: ServerResponse,
  access: HttpAccess,
  change: (body: Fields) => Promise<object>,
): void {
  const serve = async (): Promise<void> => {
    const denial = await checkWriteAccess(response.req, access)
    if (denial === undefined) sendJson(response, 200, await change(await readBody(response.req)))
    else deny(response, denial)
  }
  serve().catch((thrown: unknown) => {
    const { code, message, detail, hint } = AllwriteError.from(thrown)
    sendJson(response, code === 'configuration' ? 400 : 503, { message, detail, hint })
  })
}
