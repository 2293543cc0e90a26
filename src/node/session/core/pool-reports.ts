/**
 * Reports commits and positions to a pool (wire/pgwire/report.ts).
 *
 * @module
 */
import type { Position } from '../../../core/ids.ts'
import type { SessionOptions } from './session-options.ts'
import type { BufferedOutput } from '../protocol/output-buffer.ts'

/** The parts of a session's core that this module uses. */
export interface ReportingSession {
  readonly options: SessionOptions
  readonly out: BufferedOutput
  readonly pooled: string | undefined
  readonly row: { counted(): void } | undefined
  readonly placement: { reported(position: Position): void }
}

/**
 * Reports a commit: the transaction count by which any node can confirm it, and the position from which other nodes see
 * it.
 */
export function reportCommit(core: ReportingSession, count: string | undefined): void {
  if (core.pooled === undefined) return
  if (count !== undefined) core.row?.counted()
  const { nodeApi } = core.options
  const committing = nodeApi.committing()
  const applied = nodeApi.applied()
  reportPosition(core, committing > applied ? committing : applied, count === undefined ? undefined : Number(count))
}

/**
 * Reports the session's values of currval() and lastval() (catalog/sql/session/sequence-values.sql).
 * @param values an empty string if the next statement may change them
 */
export const reportSequenceValues = (core: ReportingSession, values: string): void =>
  core.out.report({ sequenceValues: values })

/** Sends the rest of a response in advance, with the count that will prove its commit (ADR 29). */
export const announceCommit = ({ out }: ReportingSession, count: string, response: readonly Buffer[]): void =>
  out.reportNow({ announcement: { count: Number(count), response: Buffer.concat(response).toString('base64') } })

/**
 * Reports the visible position before a notification, because the client may look for the notified change on any node.
 */
export function reportNotifyPosition(core: ReportingSession): void {
  if (core.pooled !== undefined) reportPosition(core, core.options.nodeApi.visible())
}

/** Reports the journal position that the connection has seen. */
export function reportPosition(core: ReportingSession, position: Position, commits?: number): void {
  core.placement.reported(position)
  core.out.report({ commits, position })
}
