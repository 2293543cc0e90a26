/**
 * Reads process information from Linux's /proc. On other systems every result is "unknown", and only the direct checks
 * remain.
 *
 * @module
 */
import { readFileSync, readdirSync, readlinkSync } from 'node:fs'
import { systemCode } from './system-error.ts'

/** Returns true if a process with this PID exists. A zombie counts as exited, because it no longer runs. */
export function processAlive(pid: number): boolean {
  try {
    process.kill(pid, 0)
  } catch (thrown) {
    // EPERM means that the process exists but belongs to another user.
    return systemCode(thrown) === 'EPERM' && processState(pid) !== 'Z'
  }
  return processState(pid) !== 'Z'
}

/**
 * Returns the process's start time in ticks since boot, or undefined if it is unknown. With the PID, it is a unique ID.
 */
export function processStart(pid: number): string | undefined {
  return statFields(pid)?.[19]
}

/** The scheduling state and CPU usage of a process. */
export interface ProcessActivity {
  /** True if the process is running or waiting for a CPU. */
  readonly runnable: boolean
  /** The CPU time that the process has used, in ticks of 10 ms. */
  readonly ticks: number
}

/** Returns undefined if the process has exited or the system does not provide the data. */
export function processActivity(pid: number): ProcessActivity | undefined {
  const fields = statFields(pid)
  // utime and stime, fields 14 and 15 of proc(5).
  return fields && { runnable: fields[0] === 'R', ticks: Number(fields[11]) + Number(fields[12]) }
}

/** Returns a value that changes whenever the process has run, or undefined if it is unavailable. */
export function processRunMarker(pid: number): string | undefined {
  return readText(`/proc/${pid}/schedstat`)
}

/** Returns the time for which a process's main thread has run or has waited for a CPU, in ms, or undefined if it is unavailable. */
export function processRunnableMs(pid: number): number | undefined {
  const [running, waiting] = processRunMarker(pid)?.split(' ') ?? []
  return waiting === undefined ? undefined : (Number(running) + Number(waiting)) / 1e6
}

/** Returns the CPU time that a single-threaded process has used, in ms, or undefined if it is unavailable. */
export function processCpuMs(pid: number): number | undefined {
  const nanoseconds = Number.parseInt(processRunMarker(pid) ?? '', 10)
  if (nanoseconds > 0) return nanoseconds / 1e6
  const ticks = processActivity(pid)?.ticks
  return ticks === undefined ? undefined : ticks * 10
}

/** Returns true if the process is stopped or is waiting for a disk, so that it cannot respond right now. */
export function isProcessBlocked(pid: number): boolean {
  return ['T', 't', 'D'].includes(processState(pid) ?? '')
}

/** Returns the process's arguments, which every user can read. The list is empty if the process has exited. */
export function processCommand(pid: number): readonly string[] {
  const text = readText(`/proc/${pid}/cmdline`)
  return text === undefined ? [] : text.replace(/\0+$/, '').split('\0')
}

/**
 * Returns the process's working directory, or undefined if it has exited or the kernel denies access (another user's
 * process).
 */
export function processWorkingDirectory(pid: number): string | undefined {
  try {
    return readlinkSync(`/proc/${pid}/cwd`)
  } catch {
    return undefined
  }
}

/** Returns all PIDs in /proc except the current process's. */
export function listProcesses(): readonly number[] {
  try {
    return readdirSync('/proc')
      .filter((name) => /^\d+$/.test(name))
      .map(Number)
      .filter((pid) => pid !== process.pid)
  } catch {
    return []
  }
}

function processState(pid: number): string | undefined {
  return statFields(pid)?.[0]
}

/**
 * Returns the fields of `stat` in proc(5) from the third (state) on. The second, the name, may contain spaces and
 * parentheses.
 */
function statFields(pid: number): readonly string[] | undefined {
  const text = readText(`/proc/${pid}/stat`)
  return text?.slice(text.lastIndexOf(')') + 2).split(' ')
}

function readText(path: string): string | undefined {
  try {
    return readFileSync(path, 'utf8')
  } catch {
    return undefined
  }
}
