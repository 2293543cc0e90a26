/**
 * Upcalls, which a backend makes to the agent while it runs one of Allwrite's functions. The agent responds through
 * advisory locks, as upcall.sql describes.
 *
 * @module
 */
import type { ErrorFields } from '../../wire/pgwire/errors.ts'
import type { Condition } from '../contract.ts'
import type { SessionUpcalls } from '../session/core/session-options.ts'
import type { Query } from '../util/query.ts'
import { upcallSqlState } from '../catalog/sql/builtins.ts'

export interface UpcallRequest {
  /** The type of the upcall, which is its first word. */
  readonly about: string
  /** The remaining words. */
  readonly words: readonly string[]
  /** The keys of the advisory locks that carry the response. */
  readonly yes: string
  readonly wait: string
}

export type UpcallNotice = { readonly kind: 'ask'; readonly asked: UpcallRequest } | { readonly kind: 'taken' }

/**
 * Matches the context of a genuine upcall. Any user can raise a notice with any SQLSTATE, but the server sets the
 * context field.
 */
const oursOnly = /^PL\/pgSQL function allwrite\.(ask_agent|lock_taken|lock_held)\(/

/** Parses an upcall notice. Returns undefined if the notice is meant for the client. */
export const parseUpcallNotice = ({ sqlState, message, where }: ErrorFields): UpcallNotice | undefined => {
  if (sqlState !== upcallSqlState || where === undefined || !oursOnly.test(where)) return undefined
  const [what, yes = '', wait = '', about = '', ...words] = message.split(' ')
  if (what === 'taken') return { kind: 'taken' }
  return { kind: 'ask', asked: { about, words, yes, wait } }
}

export interface UpcallResponder {
  /** Signals that the response will take a while. The backend then blocks on a lock instead of polling. */
  deferResponse(): void
  answer(granted: boolean): void
  /** Holds one more lock until {@link release}, which the backend can test later. It precedes a later answer. Never rejects. */
  raise(flag: string): Promise<unknown>
  /** Releases the response lock, because the backend has read the response or no longer needs it. */
  release(): void
}

const holdSql = 'SELECT allwrite.raw_pg_advisory_lock($1::int8)::text'

/**
 * Creates the responder for one upcall.
 * @param query runs on the connection that holds the response locks; its queries block only momentarily
 */
export const createUpcallResponder = (
  { yes, wait }: Pick<UpcallRequest, 'yes' | 'wait'>,
  query: Query,
  onLost: (error: unknown) => void,
): UpcallResponder => {
  let held: string | undefined
  let answered = false
  let raised: { readonly flag: string; readonly done: Promise<unknown> } | undefined
  const hold = (key: string): void => {
    const before = held
    held = key
    const sql =
      before === undefined
        ? holdSql
        : 'SELECT allwrite.raw_pg_advisory_lock($1::int8)::text, allwrite.raw_pg_advisory_unlock($2::int8)::text'
    query(sql, before === undefined ? [key] : [key, before], before === undefined ? 'respond' : 'respond_again').catch(
      onLost,
    )
  }
  return {
    deferResponse() {
      if (!answered && held === undefined) hold(wait)
    },
    answer(granted) {
      if (answered) return
      answered = true
      hold(granted ? yes : String(BigInt(yes) ^ 1n))
    },
    raise: (flag) => (raised ??= { flag, done: query(holdSql, [flag], 'respond').catch(onLost) }).done,
    release() {
      answered = true
      for (const key of [held, raised?.flag])
        if (key !== undefined)
          query('SELECT allwrite.raw_pg_advisory_unlock($1::int8)::text', [key], 'end_response').catch(onLost)
      held = raised = undefined
    },
  }
}

export interface UpcallTracker {
  /**
   * Starts an upcall and ends the previous one. Resolves with undefined if the upcall ends before it can be answered.
   */
  readonly begin: (asked: UpcallRequest) => Promise<UpcallResponder | undefined>
  /** Ends the current upcall, because the backend has read the response or no longer waits for it. */
  readonly end: () => void
}

/** Tracks the upcalls of one session, which makes one at a time. */
export const createUpcallTracker = (options: {
  /** Opens the connection on the first upcall. */
  readonly open: () => Promise<{ readonly answers: Query }>
  readonly onLost: (error: unknown) => void
  /** Called when the backend no longer waits for the response to this upcall. */
  readonly onOver: (upcall: UpcallResponder) => void
}): UpcallTracker => {
  let current: UpcallResponder | undefined
  let count = 0
  const over = (): void => {
    count += 1
    const upcall = current
    current = undefined
    if (upcall === undefined) return
    upcall.release()
    options.onOver(upcall)
  }
  return {
    async begin(asked) {
      over()
      const mine = count
      const { answers } = await options.open()
      // The upcall was cancelled in the meantime.
      if (count !== mine) return undefined
      return (current = createUpcallResponder(asked, answers, options.onLost))
    },
    end: over,
  }
}

const none: readonly Condition[] = []

/**
 * Combines the upcall handlers of a session. One of them handles each upcall. The hooks that run for every request are skipped until
 * the session makes its first upcall.
 */
export const combineUpcallHandlers = (parts: readonly SessionUpcalls[]): SessionUpcalls => {
  let hasAsked = false
  return {
    handleNotice(notice) {
      const isOurs = parts.some((part) => part.handleNotice(notice))
      hasAsked ||= isOurs
      return isOurs
    },
    idle() {
      if (hasAsked) for (const part of parts) part.idle()
    },
    closed() {
      for (const part of parts) part.closed()
    },
    transactionEnded() {
      if (hasAsked) for (const part of parts) part.transactionEnded?.()
    },
    get readsFrom() {
      return hasAsked ? parts.find(({ readsFrom }) => readsFrom !== undefined)?.readsFrom : undefined
    },
    get conditions() {
      return hasAsked ? parts.flatMap(({ conditions }) => conditions) : none
    },
  }
}
