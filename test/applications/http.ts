/**
 * Requests as an application's user sends them.
 *
 * @module
 */

export interface Request {
  readonly method?: string
  readonly headers?: Readonly<Record<string, string>>
  /** Sent as JSON. */
  readonly body?: unknown
  /** Where the server tells its failures with a status of success. */
  readonly hasFailed?: (text: string) => boolean
}

/** The answer's JSON, whose shape the caller knows; null where it is empty. */
export type Ask = <T>(url: string, request?: Request) => Promise<T>

const fetchOnce = (url: string, { method, headers, body }: Request): Promise<Response> =>
  fetch(url, {
    method: method ?? (body === undefined ? 'GET' : 'POST'),
    headers: { ...(body === undefined ? {} : { 'content-type': 'application/json' }), ...headers },
    ...(body === undefined ? {} : { body: JSON.stringify(body) }),
  })

const succeeded = async (response: Response): Promise<Response> => {
  if (!response.ok) throw new Error(`${response.url}: ${response.status} ${await response.text()}`)
  return response
}

/** @throws Error with the answer, unless it is one of success */
export const send = async (url: string, request: Request = {}): Promise<Response> =>
  succeeded(await fetchOnce(url, request))

/** Someone who is told that the server has failed, and tries once more. Whoever has to do so must have a reason: `again` counts. */
export interface User {
  readonly ask: Ask
  readonly again: number
}

export const createUser = (): User => {
  let again = 0
  return {
    get again() {
      return again
    },
    ask: async (url, request = {}) => {
      let response = await fetchOnce(url, request)
      if (response.status >= 500 || request.hasFailed?.(await response.clone().text())) {
        again++
        response = await fetchOnce(url, request)
      }
      const text = await (await succeeded(response)).text()
      if (request.hasFailed?.(text)) throw new Error(`${url}: ${text}`)
      return JSON.parse(text === '' ? 'null' : text)
    },
  }
}
