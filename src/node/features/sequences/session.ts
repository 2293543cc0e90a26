/**
 * Sequence handling in a session. Before a statement that may allocate values, the session waits for the active ranges
 * of its sequences. If a leased range still runs out, the session requests a new one, and either the agent or the
 * client retries. The same applies if code has used a sequence whose active range is elsewhere (reading/scans.sql).
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import type { ErrorFields } from '../../../wire/pgwire/errors.ts'
import { findAllocatingNames, mayScanSequences } from './allocation-scan.ts'
import {
  errorFrame,
  waitOrCancel,
  withoutContext,
  type ClassifiedStatement,
  type RoundTripResult,
  type SessionHandle,
  type SessionHooks,
} from '../../feature-api.ts'

/** The node's sequence ranges, as a session sees them. */
export interface SessionSequences {
  /** Returns true if the statement may use a sequence whose active range is on another node or is being switched. */
  wants(statement: ClassifiedStatement | undefined, searchPath: string): boolean
  /**
   * Resolves when the statements may run, to false if their code may select from a sequence that is not here. Never rejects.
   * @param retryable whether the agent can retry the statements if a range runs out
   */
  bring(
    statements: readonly (ClassifiedStatement | undefined)[],
    searchPath: string,
    retryable: boolean,
  ): Promise<boolean>
  /** Returns the performance.now() time of the most recent range switch. */
  switchedMs(): number
  /** Handles an exhausted range. Resolves when the node can allocate values again. @throws if it gets no new range */
  exhausted(error: { readonly message: string; readonly detail?: string }): Promise<void>
  /** Tries to make this node's file show the position of the sequence with this name. Never rejects. */
  activate?(name: string): Promise<boolean>
  /** Makes this node's next value of that sequence follow those of the other nodes. Never rejects. */
  takeLead?(name: string): Promise<void>
}

/** The SQLSTATE that nextval raises at the end of its range. */
const sequenceExhausted = '2200H'

/** Returns the sequence that this function has reported after a statement. */
const reportedBy = (check: string, { table, where }: ErrorFields): string | undefined =>
  table !== '' && where?.includes(`allwrite.${check}(`) === true ? table : undefined

/** In an explicit transaction, the client may act on a result and never commit. */
function checkDynamicSql(session: SessionHandle): NonNullable<SessionHooks['checkAfter']> {
  /** The last transaction that has run dynamic SQL, or declared a cursor that may. */
  let computing: SessionHandle['work'] | undefined
  return (statement) => {
    if (session.state !== 'explicit' || statement?.kind !== 'write' || !statement.opaque) return undefined
    if (statement.computesSql) computing = session.work
    const mayCompute = statement.computesSql === true || (statement.tag === 'FETCH' && computing === session.work)
    return mayCompute ? 'check_sequences' : undefined
  }
}

export function sequenceHooks(session: SessionHandle, ranges: SessionSequences): SessionHooks {
  /** Whether the transaction may have allocated values before a range switch and still sees the old bounds (range-switches.ts). */
  const hasOldBounds = ({ state, work }: SessionHandle): boolean =>
    state !== 'idle' && work.early !== undefined && (work.boundsMs ?? work.beganMs) < ranges.switchedMs()

  const searchPath = (): string => {
    const bytes = session.settings.reported.get('search_path') ?? ''
    return /[\x80-\xff]/.test(bytes) ? Buffer.from(bytes, 'latin1').toString() : bytes
  }

  /** Requests a new range for the sequence that an error names. Returns false if there is none. */
  const leaseRange = async ({ message, detail }: ErrorFields): Promise<boolean> => {
    try {
      await ranges.exhausted(detail === undefined ? { message } : { message, detail })
      return true
    } catch (thrown) {
      session.options.log.warn({ error: String(thrown) }, 'could not lease a new range for a sequence')
      return false
    }
  }

  const remedyOf: NonNullable<SessionHooks['remedyOf']> = (fields) => {
    if (fields.sqlState === sequenceExhausted) return () => leaseRange(fields)
    const [scanned, allocated] = [reportedBy('check_file', fields), reportedBy('check_allocation', fields)]
    if (allocated !== undefined) return async () => (await ranges.takeLead?.(allocated).then(() => true)) === true
    return scanned === undefined ? undefined : async () => (await ranges.activate?.(scanned)) === true
  }

  /** Resolves to the answer if the function has failed. The client has then received the error. */
  const call = async (name: string, args: readonly string[]): Promise<RoundTripResult | undefined> => {
    const answer = await session.call(name, args)
    if (answer.errorFrame) session.out.push(withoutContext(answer.errorFrame))
    return answer.errorFrame && answer
  }

  return {
    delays: (statement) =>
      ranges.wants(statement, searchPath()) || (hasOldBounds(session) && findAllocatingNames(statement).length > 0),
    // Waits for the active ranges that the statements need, and refreshes stale bounds.
    async beforeStatements(plans) {
      const statements = plans.map(({ statement }) => statement)
      const retryable = session.state === 'idle' && statements.every((statement) => statement?.kind !== 'begin')
      let isHere = true
      for (;;) {
        const brought = ranges.bring(statements, searchPath(), retryable).then((result) => void (isHere = result))
        if (await waitOrCancel(session, 'Sequence', brought)) return 'cancelled'
        if (!hasOldBounds(session)) break
        session.work.boundsMs = performance.now()
        const failed = await call('see_bounds', [])
        if (failed) return failed
      }
      const names = isHere ? [] : statements.filter(mayScanSequences).flatMap(findAllocatingNames)
      return names.length === 0 ? undefined : call('check_sequence_files', [JSON.stringify(names)])
    },
    checkAfter: checkDynamicSql(session),
    remedyOf,
    withholdsError: (fields) => remedyOf(fields) !== undefined,
    // In an explicit transaction, and after the checks of a COMMIT, only the client can retry, so it gets a serialization failure.
    replaceError: (fields, frame) =>
      fields.sqlState === sequenceExhausted && session.state === 'idle'
        ? undefined
        : remedyOf(fields)?.().then((isFixed) => (isFixed ? retryFrame(fields) : frame)),
  }
}

const retryFrame = ({ message }: ErrorFields): Buffer =>
  errorFrame(
    new AllwriteError('conflict', 'could not serialize access: a sequence needed a new range of values', {
      detail: message,
      hint: 'Retry the transaction.',
    }),
  )
