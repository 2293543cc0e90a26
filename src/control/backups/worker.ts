/**
 * The child process that runs one backup task for the supervisor (task.ts).
 *
 * @module
 */
import { archiveFile, openDestination, recordHistory, runSchedule } from '../../backup/index.ts'
import { AllwriteError } from '../../core/errors.ts'
import { createInterruptSignal } from '../terminal.ts'
import { followAndRecordRegion, recordOwnRegion, withBackupOptions, type BackupRequest } from './run.ts'
import { stopMsMax, type TaskKind, type TaskMessage, type TaskSettings } from './task.ts'

/** Resolves when the message has been written, or the supervisor is gone. */
const send = (message: TaskMessage): Promise<void> =>
  new Promise((resolve) => process.send?.(message, undefined, undefined, () => resolve()))

const tasks: Readonly<Record<TaskKind, (request: BackupRequest, settings: TaskSettings) => Promise<void>>> = {
  archive: (request) =>
    withBackupOptions(request, (options) => followAndRecordRegion(request.dir, { ...options, isScheduled: true })),
  schedule: (request, settings) =>
    withBackupOptions(request, async (options) => send({ type: 'due', ms: await runSchedule(options, settings) })),
  async record(request) {
    if ((await request.destination.read(archiveFile)) === undefined) return
    await withBackupOptions(request, async (options) => {
      await recordHistory(options.destination, options.history)
      await recordOwnRegion(request.dir, options)
    })
  },
}

/** @returns the exit code */
export async function runWorker([dir = '', kind = '', json = '']: readonly string[]): Promise<number> {
  const signal = createInterruptSignal()
  const onOrphaned = (): void => {
    process.kill(process.pid, 'SIGTERM')
    setTimeout(() => process.kill(process.pid, 'SIGKILL'), stopMsMax)
  }
  process.once('disconnect', onOrphaned)
  if (!process.connected) return 1
  try {
    const settings: TaskSettings = JSON.parse(json)
    const task = Object.entries(tasks).find(([name]) => name === kind)?.[1]
    if (task === undefined) throw new AllwriteError('internal', `unknown backup task "${kind}"`)
    const request: BackupRequest = {
      dir,
      destination: await openDestination(settings),
      copyRate: settings.copyRate,
      keep: undefined,
      onProgress: (text) => void send({ type: 'progress', text }),
      onState: (field, { position, ms }) => void send({ type: 'state', field, point: { position, ms } }),
      signal,
    }
    await task(request, settings)
    return 0
  } catch (thrown) {
    const { message, detail } = AllwriteError.from(thrown)
    await send({ type: 'failure', message, detail })
    return 1
  }
}
