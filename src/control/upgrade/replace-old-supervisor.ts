/**
 * Replaces a supervisor of release 0.3.0, which cannot hand over to a successor. It is killed, which leaves the cluster
 * serving (ADR 59). Unless a service manager starts the next one, it is started here with the same options and environment.
 *
 * @module
 */
import { spawn } from 'node:child_process'
import { closeSync, existsSync, openSync, readFileSync, readlinkSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { isDeepStrictEqual } from 'node:util'
import { AllwriteError } from '../../core/errors.ts'
import { isRunning, listProcesses, processCommand, processStart, signalProcess } from '../../postgres/index.ts'
import type { ProgressCallback } from '../ipc/control-server.ts'
import { requestKeptBinaries } from './kept-binaries.ts'
import { checkSuccessor, type Invocation, type Successor } from './successor.ts'

/** The commands whose process can be started again with the same arguments. */
const supervisorCommands: ReadonlySet<string> = new Set(['up', 'node', 'join'])
/** How long a service manager other than systemd gets to restart the supervisor, in ms. */
const restartWithinMs = 3_000
const pollEveryMs = 50
const interrupts = ['SIGINT', 'SIGTERM', 'SIGHUP'] as const

/**
 * @param pid the running supervisor's
 * @returns the file that receives the new supervisor's output, or undefined if a service manager starts it
 * @throws AllwriteError configuration if the supervisor cannot be replaced. It is then still running.
 */
export async function replaceOldSupervisor(
  dir: string,
  pid: number,
  successor: Successor,
  onProgress: ProgressCallback,
): Promise<string | undefined> {
  const old = { pid, start: processStart(pid) }
  const words = processCommand(pid)
  const invocation = invocationOf(pid, words)
  const { release, pgBin } = await checkSuccessor(successor, invocation)
  onProgress(`replacing the supervisor with one of release ${release}`)
  // If this command ended between the kill and the start, the supervisor's options would be lost.
  const ignore = (): void => undefined
  for (const signal of interrupts) process.on(signal, ignore)
  try {
    const earlier = new Set(listProcesses())
    if (!isRunning(old)) throw exitedError()
    requestKeptBinaries(dir, pgBin)
    signalProcess(old, 'SIGKILL')
    while (isRunning(old)) await delay(pollEveryMs)
    const { args, env, cwd } = invocation
    const isSystemdService = env['NOTIFY_SOCKET'] !== undefined || env['SYSTEMD_EXEC_PID'] === String(pid)
    if (isSystemdService || (await isRestarted(words, earlier))) return undefined
    const logFile = join(dir, 'supervisor.log')
    const log = openSync(logFile, 'a', 0o600)
    spawn(successor.node, [successor.cli, ...args], { cwd, env, detached: true, stdio: ['ignore', log, log] }).unref()
    closeSync(log)
    onProgress(`the new supervisor runs in the background, and writes its output to "${logFile}"`)
    return logFile
  } finally {
    for (const signal of interrupts) process.off(signal, ignore)
  }
}

const exitedError = (): AllwriteError =>
  new AllwriteError('unavailable', 'the supervisor has exited', { hint: 'Check whether another upgrade is running.' })

/** @throws AllwriteError if this process cannot start a supervisor in the same way */
function invocationOf(pid: number, words: readonly string[]): Invocation {
  const uid = statSync(`/proc/${pid}`, { throwIfNoEntry: false })?.uid
  if (uid === undefined || words.length === 0) throw exitedError()
  if (uid !== process.getuid?.()) {
    throw new AllwriteError('configuration', `the supervisor of release 0.3.0 runs as another user (UID ${uid})`, {
      hint: 'Run "allwrite upgrade" as that user.',
    })
  }
  const command = words.findIndex((word, at) => at >= 2 && supervisorCommands.has(word))
  const cwd = readlinkSync(`/proc/${pid}/cwd`)
  if (pid === 1 || command < 0 || !existsSync(cwd)) {
    throw new AllwriteError('configuration', `cannot start the supervisor (PID ${pid}) again as it was started`, {
      detail: 'It is the first process of a container, runs a demo, or has lost its working directory.',
      hint: 'Stop Allwrite on this machine, and start the new release.',
    })
  }
  return { args: words.slice(command), env: environmentOf(pid), cwd }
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
