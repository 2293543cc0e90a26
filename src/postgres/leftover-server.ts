/**
 * Cleans up after an earlier agent. The server of a killed agent keeps running by design, and the backends of a killed
 * postmaster may too. When the next server starts, none of them may still write or hold the shared memory (RULES 1).
 *
 * @module
 */
import { createHash } from 'node:crypto'
import { existsSync, readFileSync, readdirSync, realpathSync, rmSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../core/errors.ts'
import { listProcesses, processAlive, processCommand, processWorkingDirectory } from './proc.ts'

/** How long a postmaster may take to stop its children after SIGQUIT. It sends them SIGKILL itself after 5 s. */
const quitWithinMsMax = 6_000

/** How long the kernel may take to clean up processes after SIGKILL. A longer time indicates an unresponsive disk. */
const killWithinMsMax = 20_000

/** The polling interval, in ms. Polling is the only way to detect the exit of these processes. */
const pollEveryMs = 20

/**
 * Returns the server processes that use `dataDir`: the postmaster and all its children, including orphans. Every server
 * process has the data directory as its working directory. If the kernel does not reveal that (for another user's
 * process, or in a container without CAP_SYS_PTRACE), the command line and the process title with {@link clusterName}
 * are used instead.
 */
export function processesOf(dataDir: string): readonly number[] {
  const real = realPath(dataDir)
  const title = `postgres: ${clusterName(dataDir)}: `
  return listProcesses().filter((pid) => {
    const command = processCommand(pid)
    const program = command[0] ?? ''
    if (!/(^|\/)postgres\b/.test(program)) return false
    const directory = processWorkingDirectory(pid)
    // The kernel appends "(deleted)" if the directory was removed while the server was running.
    if (directory !== undefined) return directory === real || directory === `${real} (deleted)`
    return program.startsWith(title) || command.includes(real) || command.includes(dataDir)
  })
}

/**
 * Returns the default `cluster_name` of the server in `dataDir`. PostgreSQL puts it in its process titles, which every
 * user can read. That distinguishes this server's orphans from the processes of other clusters.
 */
export function clusterName(dataDir: string): string {
  const path = realPath(dataDir)
  return `allwrite-${createHash('sha256').update(path).digest('hex').slice(0, 8)}`
}

/**
 * Stops the server of `dataDir` if one is running. Sends SIGQUIT to the postmaster, which stops its children without a
 * checkpoint, and then SIGKILL to any remaining process. Resolves when none is left, with false if there was none.
 * @param options.kill if true, sends SIGKILL immediately, like a crash
 * @throws AllwriteError postgres if a process cannot be terminated
 */
export async function stopLeftoverServer(dataDir: string, options: { readonly kill?: boolean } = {}): Promise<boolean> {
  const found = processesOf(dataDir)
  if (found.length === 0) return false
  if (!options.kill) {
    const postmaster = readLockPid(join(dataDir, 'postmaster.pid'))
    // The PID in the file may have been reused, so signal it only if it is one of this server's processes.
    for (const pid of postmaster !== undefined && found.includes(postmaster) ? [postmaster] : found) {
      sendSignal(pid, 'SIGQUIT')
    }
    // The agent may have died while the write throttle had a backend stopped
    // (node/features/large-transactions/write-throttle.ts).
    for (const pid of found) sendSignal(pid, 'SIGCONT')
    if (await goneWithin(dataDir, quitWithinMsMax)) return true
  }
  const deadline = performance.now() + killWithinMsMax
  while (performance.now() < deadline) {
    // Repeat the kill, because a postmaster that is not dead yet may have forked another child.
    for (const pid of processesOf(dataDir)) sendSignal(pid, 'SIGKILL')
    if (await goneWithin(dataDir, 500)) return true
  }
  throw new AllwriteError('postgres', `could not stop the previous server of "${dataDir}"`, {
    detail: `Processes still running after SIGKILL: ${processesOf(dataDir).join(', ')}.`,
    hint: 'Check for an unresponsive disk. Then terminate these processes and start again.',
  })
}

async function goneWithin(dataDir: string, ms: number): Promise<boolean> {
  const deadline = performance.now() + ms
  let watched = processesOf(dataDir)
  for (;;) {
    watched = watched.filter(processAlive)
    if (watched.length === 0) {
      watched = processesOf(dataDir).filter(processAlive)
      if (watched.length === 0) return true
    }
    if (performance.now() >= deadline) return false
    await delay(pollEveryMs)
  }
}

/**
 * Removes the lock files of the data directory and the socket unless their PID belongs to this directory's server.
 * PostgreSQL only checks whether the PID exists. It would therefore refuse to start indefinitely if a killed postmaster
 * is never reaped (in a container whose first process is not an init), or if the PID was reused, which happens
 * immediately when a container restarts.
 */
export function dropStaleLocks(dataDir: string, socketPath: string): void {
  for (const path of [join(dataDir, 'postmaster.pid'), `${socketPath}.lock`]) {
    const pid = readLockPid(path)
    if (pid === undefined || processesOf(dataDir).includes(pid)) continue
    // If the process is alive and the kernel does not reveal its command line, keep the lock and let PostgreSQL refuse.
    if (processAlive(pid) && processCommand(pid).length === 0) continue
    rmSync(path, { force: true })
  }
}

/**
 * Removes the remains of temporary replication slots after a server was killed during crash recovery. Recovery deletes
 * a slot's files before its directory (RestoreSlotFromDisk in PostgreSQL's slot.c), and every later start PANICs on a
 * slot directory without a `state` file. Nothing else leaves such a directory, because a slot has a different name
 * while it is being created or dropped. Call only while no server is running on `dataDir`.
 */
export function dropHalfRemovedSlots(dataDir: string): void {
  const slots = join(dataDir, 'pg_replslot')
  for (const entry of readdirSync(slots, { withFileTypes: true })) {
    const directory = join(slots, entry.name)
    if (entry.isDirectory() && !entry.name.endsWith('.tmp') && !existsSync(join(directory, 'state')))
      rmSync(directory, { recursive: true })
  }
}

/** Returns the PID on the first line of a lock file (PostgreSQL: src/include/utils/pidfile.h). */
function readLockPid(path: string): number | undefined {
  try {
    const pid = Number.parseInt(readFileSync(path, 'latin1'), 10)
    return pid > 1 ? pid : undefined
  } catch {
    return undefined
  }
}

/** Sends a signal to a server process. Does nothing if the process has exited or may not be signalled. */
export function sendSignal(pid: number, name: NodeJS.Signals): void {
  try {
    process.kill(pid, name)
  } catch {
    // A caller that waits for the exit detects the failure through goneWithin.
  }
}

function realPath(path: string): string {
  try {
    return realpathSync(path)
  } catch {
    return resolve(path)
  }
}
