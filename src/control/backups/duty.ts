/**
 * Keeps this machine's backup tasks running, and repeats those that fail.
 *
 * @module
 */
import { pause } from '../../journal/cancel.ts'
import type { BackupPoint } from '../../backup/backup-state.ts'
import { AllwriteError } from '../../core/errors.ts'
import type { BackupFailure } from '../model/backup-election.ts'
import { failureText } from '../model/backup-status.ts'
import { runTask, type TaskKind, type TaskMessage, type TaskOptions } from './task.ts'

/** The state that the tasks update. It outlasts them, so that the status still shows it on a standby machine. */
export interface TaskState {
  backup?: BackupPoint
  archived?: BackupPoint
  /** The tasks that have succeeded since they were last started or failed. */
  readonly working: Set<TaskKind>
  readonly failures: Map<TaskKind, BackupFailure>
}

export interface DutyOptions extends TaskOptions {
  readonly state: TaskState
  readonly log: (text: string) => void
  readonly signal: AbortSignal
}

/** The delay before a failed task is repeated doubles from `retryMsMin`, ms. A base backup is expensive, so it waits longer. */
const retryMsMin = 2_000
const retryMsMax: Readonly<Record<TaskKind, number>> = { archive: 30_000, schedule: 600_000, record: 600_000 }
/** The longest interval between rounds of the schedule, ms. Each round also applies the retention period and checks for gaps. */
const roundMsMax = 3_600_000
/** The first interval between a standby machine's records, which then doubles, ms. */
const recordMsMin = 5_000

/** Archives the journal and runs the schedule until the signal aborts. */
export async function runBackups(options: DutyOptions): Promise<void> {
  const { state, signal } = options
  const archiving = Promise.withResolvers<void>()
  signal.addEventListener('abort', () => archiving.resolve(), { once: true })
  const runSchedule = async (): Promise<void> => {
    // The archiver takes the first base backup of a destination.
    await archiving.promise
    let dueMs = 0
    while (!signal.aborted) {
      await runUntilDone(options, 'schedule', (message) => {
        if (message.type === 'due') dueMs = message.ms
      })
      await pause(Math.min(dueMs - Date.now(), roundMsMax), signal)
    }
  }
  const runArchiver = async (): Promise<void> => {
    // The process also exits without an error if something else sends it SIGTERM.
    while (!signal.aborted) {
      await runUntilDone(options, 'archive', (message) => {
        if (message.type !== 'state' || message.field !== 'archived') return
        recordSuccess(state, 'archive')
        archiving.resolve()
      })
      await pause(retryMsMin, signal)
    }
  }
  await Promise.all([runArchiver(), runSchedule()])
  state.working.clear()
}

/**
 * Records this machine's region and the latest failover in the destination, which the primary region may not be using.
 * It repeats that until the signal aborts, because the archive may not exist yet.
 */
export async function recordStandby(options: DutyOptions): Promise<void> {
  for (let pauseMs = recordMsMin; !options.signal.aborted; pauseMs = Math.min(2 * pauseMs, roundMsMax)) {
    await runUntilDone(options, 'record', () => undefined)
    await pause(pauseMs, options.signal)
  }
}

const recordSuccess = ({ working, failures }: TaskState, kind: TaskKind): void => {
  working.add(kind)
  failures.delete(kind)
}

async function runUntilDone(
  options: DutyOptions,
  kind: TaskKind,
  onMessage: (message: TaskMessage) => void,
): Promise<void> {
  const { state, log, signal } = options
  const handle = (message: TaskMessage): void => {
    if (message.type === 'progress') log(message.text)
    if (message.type === 'state') state[message.field] = message.point
    onMessage(message)
  }
  for (let retryMs = retryMsMin; !signal.aborted; await pause(retryMs, signal)) {
    try {
      await runTask(options, kind, handle, signal)
      if (!signal.aborted) recordSuccess(state, kind)
      return
    } catch (thrown) {
      const { message, detail } = AllwriteError.from(thrown)
      const previous = state.failures.get(kind)
      if (message !== previous?.message) log(`${failureText({ message, detail })}; retrying`)
      retryMs = previous === undefined ? retryMsMin : Math.min(retryMs * 2, retryMsMax[kind])
      state.working.delete(kind)
      state.failures.set(kind, { message, detail, ms: Date.now() })
    }
  }
}
