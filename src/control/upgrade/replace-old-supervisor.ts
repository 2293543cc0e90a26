/**
 * Replaces a supervisor of release 0.3.0, which cannot hand over to a successor. It is killed, which leaves the cluster
 * serving (ADR 59). Unless a service manager starts the next one, it is started here with the same options and environment.
 *
 * @module
 */
import { spawn } from 'node:child_process'
import { closeSync, openSync, readFileSync, readlinkSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { isDeepStrictEqual } from 'node:util'
import { AllwriteError } from '../../core/errors.ts'
import { isRunning, listProcesses, processCommand, processStart, signalProcess } from '../../postgres/index.ts'
import type { ProgressCallback } from '../ipc/control-server.ts'
import type { Successor } from './successor.ts'

/** The commands whose process can be started again with the same arguments. */
const supervisorCommands: ReadonlySet<string> = new Set(['up', 'node', 'join'])
/** How long a service manager other than systemd gets to restart the supervisor, in ms. */
const restartWithinMs = 3_000
const pollEveryMs = 50

/**
 * @param pid the running supervisor's
 * @returns the file that receives the new supervisor's output, or undefined if a service manager starts it
 * @throws AllwriteError configuration if the supervisor cannot be replaced. It is then still running.
 */
export async function replaceOldSupervisor(
  dir: string,
  pid: number,
  { node, cli, args }: Successor,
  onProgress: ProgressCallback,
): Promise<string | undefined> {
  const old = { pid, start: processStart(pid) }
  const { uid } = statSync(`/proc/${pid}`)
  if (uid !== process.getuid?.()) {
    throw new AllwriteError('configuration', `the supervisor of release 0.3.0 runs as another user (UID ${uid})`, {
      hint: 'Run "allwrite upgrade" as that user.',
    })
  }
  const words = processCommand(pid)
  const command = words.findIndex((word, at) => at >= 2 && supervisorCommands.has(word))
  const cwd = readlinkSync(`/proc/${pid}/cwd`)
  if (pid === 1 || command < 0 || statSync(cwd, { throwIfNoEntry: false }) === undefined) {
    throw new AllwriteError('configuration', `cannot start the supervisor (PID ${pid}) again as it was started`, {
      detail: 'It is the first process of a container, runs a demo, or has lost its working directory.',
      hint: 'Stop Allwrite on this machine, and start the new release.',
    })
  }
  const env = environmentOf(pid)
  const logFile = join(dir, 'supervisor.log')
  const log = openSync(logFile, 'a', 0o600)
  try {
    const earlier = new Set(listProcesses())
    signalProcess(old, 'SIGKILL')
    while (isRunning(old)) await delay(pollEveryMs)
    const isSystemdService = env['NOTIFY_SOCKET'] !== undefined || env['SYSTEMD_EXEC_PID'] === String(pid)
    if (isSystemdService || (await isRestarted(words, earlier))) return undefined
    const options = { cwd, env, detached: true }
    spawn(node, [cli, ...words.slice(command), ...args], { ...options, stdio: ['ignore', log, log] }).unref()
    onProgress(`the new supervisor runs in the background, and writes its output to "${logFile}"`)
    return logFile
  } finally {
    closeSync(log)
  }
}

/** Waits for a process with this command line that is not among the earlier ones. */
async function isRestarted(words: readonly string[], earlier: ReadonlySet<number>): Promise<boolean> {
  const isNew = (pid: number): boolean => !earlier.has(pid) && isDeepStrictEqual(processCommand(pid), words)
  for (const deadline = performance.now() + restartWithinMs; performance.now() < deadline; await delay(pollEveryMs))
    if (listProcesses().some(isNew)) return true
  return false
}

function environmentOf(pid: number): Readonly<Record<string, string>> {
  const entries = readFileSync(`/proc/${pid}/environ`, 'utf8').split('\0').filter(Boolean)
  return Object.fromEntries(
    entries.map((entry) => [entry.slice(0, entry.indexOf('=')), entry.slice(entry.indexOf('=') + 1)]),
  )
}
