/**
 * Passes the upcalls of a COMMIT that pauses to its session (session/transaction/paused-commit.ts).
 *
 * @module
 */
import type { Session, SessionUpcalls } from '../session/core/session-options.ts'
import type { Query } from '../util/query.ts'
import { createUpcallTracker, parseUpcallNotice, type UpcallRequest } from './upcall.ts'

export const createCommitUpcalls = (
  handleStep: Session['handleCommitStep'],
  openAnswers: () => Promise<Query>,
  onLost: (error: unknown) => void,
): SessionUpcalls => {
  const open = async () => ({ answers: await openAnswers() })
  const tracker = createUpcallTracker({ open, onLost, onOver: () => undefined })
  const respond = async (asked: UpcallRequest): Promise<void> => {
    const question = await tracker.begin(asked)
    if (question === undefined) return
    question.deferResponse()
    question.answer(await handleStep(asked.words))
  }
  return {
    handleNotice(notice) {
      const upcall = parseUpcallNotice(notice)
      if (upcall?.kind !== 'ask' || upcall.asked.about !== 'commit') return false
      respond(upcall.asked).catch(onLost)
      return true
    },
    idle: tracker.end,
    closed: tracker.end,
    conditions: [],
  }
}
