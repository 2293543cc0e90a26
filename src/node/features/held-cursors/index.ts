/**
 * WITH HOLD cursors, whose queries run during COMMIT (schema.sql). This module passes the upcalls of such a COMMIT to
 * the session (session/transaction/paused-commit.ts).
 *
 * @module
 */
import { sqlFile } from '../../catalog/sql-file.ts'
import { createUpcallTracker, parseUpcallNotice, type UpcallRequest } from '../../coordination/upcall.ts'
import type { Feature, ServingHooks, ServingHost } from '../../feature.ts'
import type { CommitStepHandler } from '../../session/hooks.ts'

function serve({ openAnswers, onLost }: ServingHost): ServingHooks {
  /** The handler of each backend whose COMMIT is running, by PID. */
  const handlers = new Map<number, CommitStepHandler>()
  const open = async () => ({ answers: await openAnswers() })
  return {
    session: ({ backendPid }) => ({
      handleCommitSteps(handler) {
        handlers.set(backendPid, handler)
        return () => void handlers.delete(backendPid)
      },
    }),
    upcalls({ pid }) {
      const tracker = createUpcallTracker({ open, onLost, onOver: () => undefined })
      const respond = async (asked: UpcallRequest): Promise<void> => {
        const question = await tracker.begin(asked)
        if (question === undefined) return
        question.deferResponse()
        question.answer((await handlers.get(pid)?.(asked.words)) ?? false)
      }
      return [
        {
          handleNotice(notice) {
            const upcall = parseUpcallNotice(notice)
            if (upcall?.kind !== 'ask' || upcall.asked.about !== 'commit') return false
            respond(upcall.asked).catch(onLost)
            return true
          },
          idle: tracker.end,
          closed: tracker.end,
          conditions: [],
        },
      ]
    },
  }
}

export const heldCursors: Feature = { sql: sqlFile('features/held-cursors/schema.sql'), serve }
