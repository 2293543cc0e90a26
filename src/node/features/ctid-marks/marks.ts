/**
 * Takes this server's mark for a database when a backend first prints a ctid there (schema.sql). The marks come from a
 * replicated counter, so no two servers get the same one. The counter has advanced before a client sees the mark.
 *
 * @module
 */
import { upcallSqlState, type ServingHooks, type ServingHost, type SessionUpcalls } from '../../feature-api.ts'

/** The start of a genuine upcall's context. Any user can raise a notice with any SQLSTATE, but the server sets the context. */
const genuineContext = 'PL/pgSQL function allwrite.await_mark('

/** The counter is a sequence without a relation. Users cannot create one of this name. */
const takeSql = `INSERT INTO allwrite.sequence AS q (name, next, increment, user_min, user_max, cycle, block)
  VALUES ('allwrite.ctid_mark', 1, 1, 0, 2147483647, false, 1) ON CONFLICT (name) DO UPDATE SET next = q.next + 1
  RETURNING (next - 1)::text AS mark`

export const serveMarks = ({ query, internal, log, signal, name }: ServingHost): ServingHooks => {
  let taking: Promise<void> | undefined

  const take = async (): Promise<void> => {
    if ((await query('SELECT FROM allwrite.ctid_mark')).length === 0)
      await query('INSERT INTO allwrite.ctid_mark VALUES ($1)', [(await internal.run(takeSql))[0]?.['mark']])
    await query('SELECT allwrite.publish_mark()')
  }

  // A backend repeats its upcall until the mark is there.
  const handler: SessionUpcalls = {
    handleNotice({ sqlState, where }) {
      if (sqlState !== upcallSqlState || where?.startsWith(genuineContext) !== true) return false
      taking ??= take()
        .catch((err: unknown) => {
          if (!signal.aborted) log.warn({ err, database: name }, 'could not take a mark for ctids')
        })
        .finally(() => (taking = undefined))
      return true
    },
    idle: () => undefined,
    closed: () => undefined,
    conditions: [],
  }
  return { upcalls: () => [handler] }
}
