/**
 * The sequences of one database at this node, put together: ranges (leases.ts), the moment of a jump between two (jumps.ts), the node at which the
 * numbering runs (numbering.ts), and what backends ask (room.ts, standing.ts).
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import type { InternalTransactions } from '../../database/internal-transaction.ts'
import type { KeyChanges } from '../../order/key-changes.ts'
import type { Query } from '../../recovery/progress.ts'
import type { NodeGate } from '../../session/contract.ts'
import type { SessionNumbering, SessionQuestions } from '../../session/session-options.ts'
import { drawnNames } from './drawing.ts'
import { Jumps } from './jumps.ts'
import { createSequenceLeaser, exhaustedSequence, pollIntervalMs } from './leases.ts'
import { createNumbering, numberingTable, sequenceTable } from './numbering.ts'
import { answerRoom } from './room.ts'
import { answerSetval } from './standing.ts'

export interface SequencesOptions {
  readonly node: number
  readonly gate: Pick<NodeGate, 'serving' | 'applied' | 'whenApplied'>
  /** On a connection that waits for nothing long. */
  readonly query: Query
  readonly internal: Pick<InternalTransactions, 'run'>
  readonly openAnswers: () => Promise<Query>
  readonly watchTable: (name: string) => KeyChanges
  /** Monotonic, ms. */
  readonly now: () => number
  /** Ends it. */
  readonly signal: AbortSignal
  readonly warn: (error: unknown, message: string) => void
  readonly onLost: (error: unknown) => void
}

export interface Sequences extends SessionNumbering {
  /** What one session's backend may ask. */
  questions(pid: number): readonly SessionQuestions[]
  /** After a 2200H with this message: resolves when the node may draw again. @throws if it may not */
  exhausted(message: string): Promise<void>
}

export const openSequences = async (options: SequencesOptions): Promise<Sequences> => {
  const { gate, query, internal, now, signal, warn, onLost } = options
  const jumps = new Jumps(query)
  const leaser = createSequenceLeaser({ leaseTransaction: (sql) => internal.run(sql), query, jumps, now })
  const onError = (error: unknown): void => warn(error, 'could not lease sequence values ahead')
  let polling: Promise<void> | undefined
  const poll = (): Promise<void> =>
    (polling ??= leaser
      .poll()
      .catch(onError)
      .finally(() => (polling = undefined)))
  // What a crash made void is leased before the first client could meet it.
  await poll()
  signal.throwIfAborted()
  const timer = setInterval(() => {
    if (gate.serving) void poll()
  }, pollIntervalMs)
  const numbering = createNumbering({
    ...options,
    changes: options.watchTable(numberingTable),
    sequences: options.watchTable(sequenceTable),
    applied: () => gate.applied(),
    whenApplied: (position) => gate.whenApplied(position),
    onError: (error) => warn(error, 'could not ask for the numbering of a sequence'),
  })
  signal.addEventListener('abort', () => {
    clearInterval(timer)
    numbering.close()
  })
  const open = async () => ({ answers: await options.openAnswers() })

  return {
    wants: (statement) => (jumps.underWay && drawnNames(statement).length > 0) || numbering.wants(statement),
    async bring(statements) {
      await numbering.bring(statements)
      await jumps.over()
    },
    jumpedMs: () => jumps.lastMs,
    questions: (pid) => [
      answerSetval({ open, query, numbering, onLost }),
      answerRoom(pid, { open, leaser, jumps, onLost, onError }),
    ],
    async exhausted(message) {
      const sequence = exhaustedSequence(message)
      if (sequence === undefined) throw new AllwriteError('postgres', message, { sqlState: '2200H' })
      await leaser.exhausted(sequence)
      // Where one has run out, the statement's or the load's others are not far.
      void poll()
    },
  }
}
