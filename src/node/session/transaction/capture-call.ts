/**
 * A fast capture call: one prepared statement that avoids the lookups of `allwrite.capture()`. It is used if the
 * session's settings are known (settings-cache.ts) and the transaction ran no opaque code.
 *
 * @module
 */
import { formatLsn } from '../../../core/ids.ts'
import { backendType, type FrameSink } from '../../../wire/pgwire/frames.ts'
import { executeUnnamed, textParameters } from '../../../wire/pgwire/batches.ts'
import { sync } from '../../../wire/pgwire/messages.ts'
import type { RoundTripResult } from '../backend/channel.ts'
import type { Core } from '../core/core.ts'
import { PreparedBatch, type AgentPreparedStatements } from '../backend/prepared.ts'

/**
 * `pg_logical_emit_message` is strict. If the transaction wrote nothing, it has no ID, so no message is emitted. See
 * `allwrite.capture_plain()`.
 */
const sql = Buffer.from(
  `SELECT allwrite.raw_pg_current_xact_id_if_assigned()::pg_catalog.text, allwrite.raw_pg_logical_emit_message(false, 'allwrite', ` +
    `$1 OPERATOR(pg_catalog.||) allwrite.raw_pg_current_xact_id_if_assigned()::pg_catalog.text OPERATOR(pg_catalog.||) $2, true)`,
)
/** Two parameters of type text. */
const types = Buffer.from([0, 2, 0, 0, 0, 25, 0, 0, 0, 25])

/** Adds the capture call to a batch. @param context the result of `allwrite.session_context()` */
export const pushCapture = (
  prepared: AgentPreparedStatements,
  nonce: string,
  context: string,
  batch: PreparedBatch,
): void => {
  prepared.bind(sql, types, textParameters(`${nonce} `, context), batch)
  batch.messages.push(executeUnnamed)
}

/** Sends a batch followed by Sync, and passes the results to `sink`. @throws as Core.exchange */
export const exchangePrepared = async (core: Core, batch: PreparedBatch, sink: FrameSink): Promise<RoundTripResult> => {
  const answer = await core.exchange([...batch.messages, sync], { show: false, sink, isShared: true })
  if (answer.error === undefined) batch.succeeded()
  return answer
}

/**
 * Runs the fast capture call alone. The result has the same form as that of `allwrite.capture()`. @throws as
 * Core.exchange
 */
export const captureFast = async (core: Core, nonce: string, context: string): Promise<RoundTripResult> => {
  const batch = new PreparedBatch()
  pushCapture(core.prepared, nonce, context, batch)
  const ours = new FirstColumns()
  const answer = await exchangePrepared(core, batch, ours.take)
  return { ...answer, value: ours.values[0] ?? null }
}

/** Runs the capture call for a transaction that may have locked rows without writing them. @throws as Core.exchange */
export const captureWithRowLocks = (
  core: Core,
  nonce: string,
  maySkipWrites = core.work.maySkipWrites,
): Promise<RoundTripResult> =>
  core.call(core.work.mayLockWeakly ? 'capture_weak_locks' : maySkipWrites ? 'capture_skipping' : 'capture_locking', [
    core.options.journalSecret,
    nonce,
    formatLsn(core.work.since),
  ])

/** Collects the first column of each row that the agent's own statements return, as text. NULL becomes undefined. */
export class FirstColumns {
  readonly values: (string | undefined)[] = []

  readonly take = (kind: number, buffer: Buffer, start: number): void => {
    if (kind !== backendType.row) return
    const length = buffer.readInt32BE(start + 7)
    this.values.push(length < 0 ? undefined : buffer.toString('latin1', start + 11, start + 11 + length))
  }
}
