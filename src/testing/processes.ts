/**
 * Identifies a cluster's processes from /proc, so that tests can kill exactly the intended ones and prove that none is
 * left behind.
 *
 * @module
 */
import { readFileSync, readdirSync } from 'node:fs'
import { errnoOf } from './errors.ts'

export interface ProcessInfo {
  readonly pid: number
  readonly parent: number
  /** A zombie has already exited, but its parent has not reaped it. */
  readonly zombie: boolean
  readonly command: string
}

const read = (pid: number): ProcessInfo | undefined => {
  try {
    const stat = readFileSync(`/proc/${pid}/stat`, 'latin1')
    // The second field is the name in parentheses and may itself hold spaces and parentheses (proc(5)).
    const [state, parent] = stat.slice(stat.lastIndexOf(')') + 2).split(' ')
    const command = readFileSync(`/proc/${pid}/cmdline`, 'latin1').replaceAll('\0', ' ').trim()
    return { pid, parent: Number(parent), zombie: state === 'Z', command }
  } catch {
    return undefined // the process exited during the read
  }
}

/** Returns all live processes that are visible to this user. */
export const processes = (): ProcessInfo[] =>
  readdirSync('/proc')
    .filter((name) => /^\d+$/.test(name))
    .map((name) => read(Number(name)))
    .filter((info) => info !== undefined && !info.zombie)
    .filter((info) => info !== undefined)

/** Returns the given processes and all of their descendants. */
export const withDescendants = (roots: readonly number[], all = processes()): ProcessInfo[] => {
  const family = new Set(roots)
  for (let size = -1; size !== family.size;) {
    size = family.size
    for (const { pid, parent } of all) if (family.has(parent)) family.add(pid)
  }
  return all.filter(({ pid }) => family.has(pid))
}

/**
 * Returns the processes whose command line contains the directory, and their descendants. This also finds detached
 * servers.
 */
export const processesOf = (dir: string, roots: readonly number[] = []): ProcessInfo[] => {
  const all = processes()
  const naming = all.filter(({ pid, command }) => pid !== process.pid && command.includes(dir)).map(({ pid }) => pid)
  return withDescendants([...roots, ...naming], all)
}

/** How long {@link signal} waits for threads to stop, in ms. A thread that waits for a frozen disk never does. */
const stopMsMax = 1_000

const hasRunningWorkers = (pid: number): boolean => {
  try {
    return readdirSync(`/proc/${pid}/task`).some(
      (id) => Number(id) !== pid && /^State:\s+[RSD]/m.test(readFileSync(`/proc/${pid}/task/${id}/status`, 'latin1')),
    )
  } catch {
    return isAlive(pid) // a thread or the process exited during the read
  }
}

/**
 * Sends a signal. Does nothing if the process has already exited. After SIGSTOP, waits for the worker threads, which
 * keep serving clients until the kernel has scheduled the main thread.
 */
export const signal = (pid: number, name: NodeJS.Signals): void => {
  try {
    process.kill(pid, name)
  } catch (error) {
    if (errnoOf(error) !== 'ESRCH') throw error
  }
  if (name !== 'SIGSTOP') return
  const deadline = performance.now() + stopMsMax
  const sleeper = new Int32Array(new SharedArrayBuffer(4))
  while (hasRunningWorkers(pid) && performance.now() < deadline) Atomics.wait(sleeper, 0, 0, 1)
}

/** Whether a process still runs (a zombie does not). */
export const isAlive = (pid: number): boolean => {
  const info = read(pid)
  return info !== undefined && !info.zombie
}
