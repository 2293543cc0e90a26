/**
 * Runs one backup task in a child process (worker.ts). Unlike the cluster's other processes, it ends with its supervisor,
 * because another machine then takes over.
 *
 * @module
 */
import { spawn } from 'node:child_process'
import type { BackupPoint, BackupState } from '../../backup/backup-state.ts'
import type { DestinationOptions } from '../../backup/destination/open.ts'
import type { Schedule } from '../../backup/schedule.ts'
import { AllwriteError } from '../../core/errors.ts'

/**
 * - `archive` archives the journal until it is stopped.
 * - `schedule` runs one round of the schedule. It has its own process, so that compression and encryption do not delay the
 *   commit times that `archive` records.
 * - `record` only records this machine's region and the latest failover in the destination.
 */
export type TaskKind = 'archive' | 'schedule' | 'record'

export interface TaskSettings extends DestinationOptions, Schedule {
  /** Bytes per second. */
  readonly copyRate: number
}

export type TaskMessage =
  | { readonly type: 'progress'; readonly text: string }
  | { readonly type: 'state'; readonly field: keyof BackupState; readonly point: BackupPoint }
  /** The next base backup is due at this Unix time. */
  | { readonly type: 'due'; readonly ms: number }
  | { readonly type: 'failure'; readonly message: string; readonly detail: string | undefined }

/** The time that a worker gets to archive the last commits before it is killed, ms. */
export const stopMsMax = 5_000

export interface TaskOptions {
  readonly program: string
  readonly dir: string
  readonly settings: TaskSettings
}

/**
 * Resolves when the process has exited, also after `signal` has stopped it.
 * @throws AllwriteError unavailable with the reason, if the task failed
 */
export function runTask(
  { program, dir, settings }: TaskOptions,
  kind: TaskKind,
  onMessage: (message: TaskMessage) => void,
  signal: AbortSignal,
): Promise<void> {
  return new Promise((resolve, reject) => {
    // Detached, so that Ctrl-C reaches only the supervisor. The credentials of a bucket are in the inherited environment.
    const child = spawn(process.execPath, [program, dir, kind, JSON.stringify(settings)], {
      detached: true,
      stdio: ['ignore', 'ignore', 'inherit', 'ipc'],
    })
    let failure: AllwriteError | undefined
    let timer: NodeJS.Timeout | undefined
    const stop = (): void => {
      child.kill('SIGTERM')
      timer = setTimeout(() => child.kill('SIGKILL'), stopMsMax)
    }
    signal.addEventListener('abort', stop, { once: true })
    child.on('message', (message: TaskMessage) => {
      if (message.type !== 'failure') onMessage(message)
      else failure = new AllwriteError('unavailable', message.message, { detail: message.detail })
    })
    child.on('error', ({ message }) => {
      failure ??= new AllwriteError('unavailable', 'could not start the backup process', { detail: message })
    })
    child.once('close', (code, signalName) => {
      signal.removeEventListener('abort', stop)
      clearTimeout(timer)
      if (signal.aborted || (code === 0 && failure === undefined)) return resolve()
      const detail = signalName ?? `exit code ${code}`
      reject(failure ?? new AllwriteError('unavailable', 'the backup process exited unexpectedly', { detail }))
    })
  })
}
