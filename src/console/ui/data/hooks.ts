/**
 * Hooks that poll a query and that run a command.
 *
 * @module
 */
import { useEffect, useRef, useState } from 'preact/hooks'
import type { ApiError, Queries } from '../../api.ts'
import { query, toApiError, type QueryRequest } from './client.ts'

export interface Polled<Data> {
  /** The latest response. It is kept while a newer request is pending or has failed. */
  readonly data: Data | undefined
  readonly error: ApiError | undefined
  readonly reload: () => void
}

/** A changed request waits this long, so that typing in a search field sends one request, ms. */
const debounceMs = 120

/**
 * Polls a query while the tab is visible. The next request starts `everyMs` after the previous response.
 * @param everyMs null to send the request only when it changes
 */
export function useQuery<Route extends keyof Queries>(
  route: Route,
  request: QueryRequest<Route>,
  everyMs: number | null = 2_000,
): Polled<Queries[Route]['response']> {
  const [state, setState] = useState<Omit<Polled<Queries[Route]['response']>, 'reload'>>({
    data: undefined,
    error: undefined,
  })
  const [reloads, setReloads] = useState(0)
  useEffect(() => {
    let isCurrent = true
    const poll = async (): Promise<void> => {
      if (!document.hidden) {
        try {
          const data = await query(route, request)
          if (isCurrent) setState({ data, error: undefined })
        } catch (thrown) {
          if (isCurrent) setState(({ data }) => ({ data, error: toApiError(thrown) }))
        }
      }
      if (isCurrent && everyMs !== null) timer = setTimeout(() => void poll(), everyMs)
    }
    let timer = setTimeout(() => void poll(), state.data === undefined ? 0 : debounceMs)
    return () => {
      isCurrent = false
      clearTimeout(timer)
    }
  }, [route, JSON.stringify(request), everyMs, reloads])
  return { ...state, reload: () => setReloads((count) => count + 1) }
}

export interface Task<Result> {
  readonly isBusy: boolean
  readonly result: Result | undefined
  readonly error: ApiError | undefined
  /** Starts the work. The outcome of earlier work that is still running is discarded. */
  readonly run: (work: () => Promise<Result>) => void
  /** Discards the outcome, including that of work that is still running. */
  readonly reset: () => void
}

export function useTask<Result>(): Task<Result> {
  const idle = { isBusy: false, result: undefined, error: undefined }
  const [state, setState] = useState<Omit<Task<Result>, 'run' | 'reset'>>(idle)
  const generation = useRef(0)
  return {
    ...state,
    run(work) {
      const own = ++generation.current
      setState({ ...idle, isBusy: true })
      work().then(
        (result) => own === generation.current && setState({ ...idle, result }),
        (thrown: unknown) => own === generation.current && setState({ ...idle, error: toApiError(thrown) }),
      )
    },
    reset() {
      generation.current++
      setState(idle)
    },
  }
}
