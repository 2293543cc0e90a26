/**
 * Answers a backend whose inserts come near the end of a range (room.sql).
 *
 * @module
 */
import { callLater } from '../../order/turns.ts'
import type { Query } from '../../recovery/progress.ts'
import type { SessionQuestions } from '../../session/session-options.ts'
import { createAsker, readNotice, type Asked } from '../questions/question.ts'
import type { Jumps } from './jumps.ts'
import type { SequenceLeaser } from './leases.ts'
import { aboutRoom } from './sql.ts'

/** The answer is no after this, ms: a lease is a commit, and may wait for a schema change that waits for the one who asks. */
const answerMsMax = 20_000

export interface RoomOptions {
  /** Connects, when the first session asks. */
  readonly open: () => Promise<{ readonly answers: Query }>
  readonly leaser: Pick<SequenceLeaser, 'makeRoom'>
  readonly jumps: Pick<Jumps, 'asking'>
  readonly onLost: (error: unknown) => void
  readonly onError: (error: unknown) => void
}

/** Of one session. It is never told "later": that is a wait for a lock, which its lock_timeout would end. */
export const answerRoom = (pid: number, { open, leaser, jumps, onLost, onError }: RoomOptions): SessionQuestions => {
  const asker = createAsker({ open, onLost, onOver: () => jumps.asking.delete(pid) })

  const ask = async (asked: Asked): Promise<void> => {
    const question = await asker.ask(asked)
    if (question === undefined) return
    const [sequence = '', bound = ''] = asked.words
    const answer = (granted: boolean): void => {
      jumps.asking.delete(pid)
      question.answer(granted)
    }
    jumps.asking.add(pid)
    const stopClock = callLater(answerMsMax, () => answer(false))
    try {
      answer(await leaser.makeRoom(Number(sequence), BigInt(bound)))
    } catch (error) {
      onError(error)
      answer(false)
    } finally {
      stopClock()
    }
  }

  return {
    told(notice) {
      const told = readNotice(notice)
      if (told?.kind !== 'ask' || told.asked.about !== aboutRoom) return false
      ask(told.asked).catch(onLost)
      return true
    },
    idle: asker.over,
    closed: asker.over,
    conditions: [],
  }
}
