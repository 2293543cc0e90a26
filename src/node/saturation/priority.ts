/**
 * Lowers and restores the CPU priority of a backend. Lowering needs no privilege.
 *
 * Each PostgreSQL process is a session of its own. Outside a CPU cgroup, Linux shares the CPU between sessions (autogroup), and a process's
 * nice value then has no effect. Both values are therefore set.
 *
 * @module
 */
import { writeFileSync } from 'node:fs'
import { getPriority, setPriority } from 'node:os'
import { systemCode } from '../../postgres/index.ts'

/** A process with this much more niceness gets about a ninth of the CPU time. */
const niceIncrement = 10
const niceMax = 19

/** Returns false if it must be called again: without privileges, the kernel accepts ten changes of an autogroup a second. */
export function setYielding(pid: number, yields: boolean): boolean {
  const increment = yields ? niceIncrement : 0
  try {
    setPriority(pid, Math.min(getPriority() + increment, niceMax))
  } catch {
    // The backend has exited, or RLIMIT_NICE forbids the restoration.
  }
  try {
    writeFileSync(`/proc/${pid}/autogroup`, String(increment))
    return true
  } catch (thrown) {
    return systemCode(thrown) !== 'EAGAIN'
  }
}
