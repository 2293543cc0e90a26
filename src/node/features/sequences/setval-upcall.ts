/**
 * Handles setval() upcalls from transactions with a fixed snapshot (setval-upcall.sql).
 *
 * @module
 */
import type { ActiveRanges } from './active-range.ts'
import {
  createUpcallTracker,
  parseUpcallNotice,
  type Query,
  type SessionUpcalls,
  type UpcallRequest,
} from '../../feature-api.ts'

/** The first word of a setval() upcall. */
export const setvalUpcall = 'setval'

const standSql = 'SELECT allwrite.stand_at($1, $2, $3)::text AS stands'
/**
 * Matches if the active range is on another node and the row has changed since the transaction's snapshot, so that the
 * transaction could not alter the sequence itself.
 */
const elsewhereSql = `SELECT name FROM allwrite.range WHERE sequence = $1 AND runs = 'elsewhere' AND xmin::text <> $2`

export interface SetvalOptions {
  /** Opens the connection on the first upcall. */
  readonly open: () => Promise<{ readonly answers: Query }>
  /** Runs on a connection that is never blocked for long. */
  readonly query: Query
  readonly activeRanges: Pick<ActiveRanges, 'take'>
  readonly onLost: (error: unknown) => void
}

/** Creates the setval() handler for one session. */
export const createSetvalHandler = ({ open, query, activeRanges, onLost }: SetvalOptions): SessionUpcalls => {
  const tracker = createUpcallTracker({ open, onLost, onOver: () => undefined })
  const stand = async (values: readonly (string | undefined)[]): Promise<boolean> =>
    (await query(standSql, values))[0]?.['stands'] === 'true'

  const ask = async (asked: UpcallRequest): Promise<void> => {
    const upcall = await tracker.begin(asked)
    if (upcall === undefined) return
    const [sequence, value, called, seen] = asked.words
    const values = [sequence, value, called]
    if (await stand(values)) return upcall.answer(true)
    const [row] = await query(elsewhereSql, [sequence, seen])
    if (row?.['name'] == null) return upcall.answer(false)
    upcall.deferResponse()
    await activeRanges.take(row['name'])
    upcall.answer(await stand(values))
  }

  return {
    handleNotice(notice) {
      const parsed = parseUpcallNotice(notice)
      if (parsed?.kind !== 'ask' || parsed.asked.about !== setvalUpcall) return false
      ask(parsed.asked).catch(onLost)
      return true
    },
    idle: tracker.end,
    closed: tracker.end,
    conditions: [],
  }
}
