/**
 * Restores the generated values of one replay (restore-rows.ts), and keeps the rest of the transaction consistent with them:
 * `currval()` and `lastval()` return the restored IDs, and no statement sees a `now()` that differs from a restored one.
 *
 * @module
 */
import { mayBindClockInput } from '../../../wire/pgwire/clock-input.ts'
import { Status } from '../../../wire/pgwire/messages.ts'
import type { ServerConnection } from '../connections/server-connection.ts'
import { frontend } from '../messages/frames.ts'
import { sequenceChanges } from '../state/restore-state.ts'
import type { RestoredSequences, SequenceValues } from '../state/sequence-values.ts'
import type { PooledSession } from '../session/session.ts'
import { summaryOf, type RecordedRequest } from '../transaction/recording.ts'
import { restoreRows } from './restore-rows.ts'

const executing = new Set([frontend.query, frontend.execute])

/** Returns the SQL that a request runs, in hexadecimal. Returns undefined unless it is known to run at most one SQL string. */
function hexSqlOf(request: RecordedRequest, { state }: PooledSession): string | undefined {
  const count = request.frames.filter(({ type, isCall }) => isCall || executing.has(type)).length
  const sql = count === 0 ? '' : count === 1 ? summaryOf(request, state).onlySql : undefined
  return sql && Buffer.from(sql, 'latin1').toString('hex')
}

export class Restorer {
  readonly #session: PooledSession
  /** The SQL of each replayed request, except for those whose timestamps have been restored. */
  readonly #statements: (string | undefined)[] = []
  /** The sequences from which the replay has allocated values that it keeps. */
  readonly #unrestored = new Set<string>()
  #hasRestoredClock = false
  #hasBoundClock = false

  constructor(session: PooledSession) {
    this.#session = session
  }

  /**
   * Call it before a completed request is sent again, because the request may replace the prepared statement that it runs.
   * @throws ConnectionLost
   */
  async add(request: RecordedRequest): Promise<void> {
    const { server, state } = this.#session
    this.#statements.push(hexSqlOf(request, this.#session))
    this.#hasBoundClock ||= request.frames.some(({ type, bytes }) => type === frontend.bind && mayBindClockInput(bytes))
    const mayBeRestored = request.view.hasRows && request.delivered.answer?.includes('INSERT 0 ') === true
    if (!server || !mayBeRestored || !state.sequences.unreported) return
    const [report] = (await server.runInternal(state.sequences.query)).rows[0] ?? []
    for (const sequence of Object.keys(JSON.parse(report ?? '{}') as object)) this.#unrestored.add(sequence)
  }

  /**
   * Returns true if the last request inserted rows, and they now have the values that the client has received.
   * @throws ConnectionLost
   */
  async restore(was: Buffer | undefined, now: Buffer | undefined): Promise<boolean> {
    const { server, state, status } = this.#session
    const sql = this.#statements.at(-1)
    if (!sql || !was || !now || !server || status !== Status.open) return false
    const restored = await restoreRows(server, sql, was, now)
    if (restored === undefined) return false
    for (const [sequence, originals] of restored.sequences) {
      if (originals?.size === 0) this.#unrestored.add(sequence)
      // The old IDs would be lower than the new ones of rows that were inserted before.
      else if (this.#unrestored.has(sequence)) return false
    }
    if (restored.hasClock) this.#statements.pop()
    this.#hasRestoredClock ||= restored.hasClock
    return restoreCurrentValues(server, state.sequences, restored.sequences)
  }

  /**
   * Call it after the last completed request. Returns false if a restored timestamp may contradict another statement. Otherwise
   * the agent rejects the later statements that could.
   * @throws ConnectionLost
   */
  async finish(): Promise<boolean> {
    const { server } = this.#session
    if (!this.#hasRestoredClock) return true
    if (server === undefined || this.#hasBoundClock || this.#statements.includes(undefined)) return false
    const list = [...new Set(this.#statements)].join(' ')
    return (await server.runInternal(`SELECT * FROM allwrite.guard_clock('${list}')`)).error === undefined
  }
}

async function restoreCurrentValues(
  server: ServerConnection,
  values: SequenceValues,
  restored: RestoredSequences,
): Promise<boolean> {
  if (restored.size === 0 || !values.unreported) return true
  const [report] = (await server.runInternal(values.query)).rows[0] ?? []
  if (!report) return false
  values.recordRestored(report, restored)
  server.backend.sequencesUsed = true
  const answers = await Promise.all(sequenceChanges(server, values).map((sql) => server.runInternal(sql)))
  // A rollback would undo the setting.
  server.backend.sequenceValues = undefined
  return answers.every(({ error }) => !error)
}
