/**
 * Tracks the process ID that a session has read (features/pid-registry). It differs from its backend's once the session has moved.
 *
 * @module
 */
import type { ErrorFields } from '../../../wire/pgwire/errors.ts'
import { upcallSqlState } from '../../catalog/sql/builtins.ts'

const genuineContext = /^PL\/pgSQL function allwrite\.announce_(?:session|backend)\(/

export interface PidNotice {
  /** Undefined if the session has read the ID of its backend instead. */
  readonly pid: number | undefined
  /** True if a pool can take the ID to another backend. */
  readonly isMovable: boolean
}

/** Returns undefined for any other notice. */
export function readPidNotice({ sqlState, message, where }: ErrorFields): PidNotice | undefined {
  if (sqlState !== upcallSqlState || !genuineContext.test(where ?? '')) return undefined
  const [pid, isMovable] = message.split(' ')
  return { pid: pid === 'backend' ? undefined : Number(pid), isMovable: isMovable === 't' }
}
