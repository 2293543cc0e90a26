/**
 * Sends requests to the console's API, and tracks whether the browser is logged in.
 *
 * @module
 */
import { signal } from '@preact/signals'
import type { ApiError, Commands, Queries, SessionInfo } from '../../api.ts'

export const apiPath = '/console/api/'

/** A query that takes longer than this has failed, ms. Commands have no limit, because a backtrack can take minutes. */
const queryMsMax = 15_000

/** Undefined until the server has responded for the first time. */
export const session = signal<SessionInfo | undefined>(undefined)

export const isAdmin = (): boolean => session.value?.user?.access === 'admin'

class RequestError extends Error {
  readonly fields: ApiError

  constructor(fields: ApiError) {
    super(fields.message)
    this.fields = fields
  }
}

export const toApiError = (thrown: unknown): ApiError =>
  thrown instanceof RequestError
    ? thrown.fields
    : { message: thrown instanceof Error ? thrown.message : String(thrown) }

/** @param hint what the user should do if no response arrives */
async function send<Result>(path: string, init: RequestInit, hint: string): Promise<Result> {
  let response: Response
  let body: unknown
  try {
    response = await fetch(apiPath + path, init)
    body = await response.json()
  } catch {
    throw new RequestError({ message: 'The server did not respond', hint })
  }
  if (response.ok) return body as Result
  const current = session.peek()
  if (response.status === 401 && path !== 'login' && current?.user) session.value = { ...current, user: null }
  throw new RequestError(body as ApiError)
}

/** A request in which optional fields may also be undefined. */
export type QueryRequest<Route extends keyof Queries> = {
  readonly [Field in keyof Queries[Route]['request']]: Queries[Route]['request'][Field] | undefined
}

export function query<Route extends keyof Queries>(
  route: Route,
  request: QueryRequest<Route>,
): Promise<Queries[Route]['response']> {
  const parameters = new URLSearchParams()
  for (const [name, value] of Object.entries(request as Record<string, string | number | undefined>)) {
    if (value !== undefined && value !== '') parameters.set(name, String(value))
  }
  return send(
    parameters.size === 0 ? route : `${route}?${parameters}`,
    { signal: AbortSignal.timeout(queryMsMax) },
    'Check that Allwrite is running on this machine.',
  )
}

export const command = <Route extends keyof Commands>(
  route: Route,
  request: Commands[Route]['request'],
): Promise<Commands[Route]['response']> =>
  send(
    route,
    { method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify(request) },
    'The request may have been executed. Check its effect before you repeat it.',
  )
