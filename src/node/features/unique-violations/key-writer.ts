/**
 * Asks the server whether another node's transaction wrote the key that violates a constraint.
 *
 * @module
 */
import { formatLsn, lsnOfPosition, parseLsn, positionOfLsn, type Position } from '../../../core/ids.ts'
import type { ErrorFields } from '../../../wire/pgwire/errors.ts'
import type { Conflict, Query } from '../../feature-api.ts'

/** A key violation, and the position (`known`) from which the transaction relies on its reads. */
export interface KeyViolation {
  readonly error: ErrorFields
  readonly known: Position
  /** An LSN before the transaction's first WAL record. */
  readonly since: bigint
  /** The session's settings for formatting dates and times. */
  readonly formats: ReadonlyMap<string, string>
}

/** Resolves with the conflict if another node has written the key in the meantime, and otherwise with undefined. */
export type KeyWriterLookup = (refused: KeyViolation) => Promise<Conflict | undefined>

const formatNames = ['DateStyle', 'IntervalStyle', 'TimeZone']

/**
 * Creates the lookup function.
 * @param query runs as a superuser in the session's database
 */
export const createKeyWriterLookup =
  (query: Query): KeyWriterLookup =>
  async ({ error: { schema, table, constraint, detail }, known, since, formats }) => {
    const settings = Object.fromEntries([...formats].filter(([name]) => formatNames.includes(name)))
    const [row] = await query('SELECT key, place::text FROM allwrite.taken_key($1, $2, $3, $4, $5, $6, $7)', [
      schema,
      table,
      constraint,
      detail,
      formatLsn(since),
      formatLsn(lsnOfPosition(known)),
      JSON.stringify(settings),
    ])
    const { key, place } = row ?? {}
    if (typeof key !== 'string' || typeof place !== 'string') return undefined
    const position = positionOfLsn(parseLsn(place))
    return { table: `${schema}.${table}`, key: `Key ${key}`, winner: undefined, position, reason: 'certification' }
  }
