/**
 * Simulates slow cores or machines: a thread or a set of processes may use only a share of one core. A bottleneck then shows on a small
 * machine as it would on large ones. Requires root and cgroup v1.
 */
import { existsSync, mkdirSync, readFileSync, readdirSync, rmdirSync, writeFileSync } from 'node:fs'
import { withDescendants } from '../dist/testing/processes.js'

const root = '/sys/fs/cgroup/cpu'

export const slowCoresMissing = () =>
  process.getuid() === 0 && existsSync(`${root}/tasks`) ? false : 'requires root and the cpu controller of cgroup v1'

const move = (thread, group) => {
  try {
    writeFileSync(`${group}/tasks`, thread)
  } catch (error) {
    if (error.code !== 'ESRCH') throw error
  }
}

const threadsOf = (pid) => (existsSync(`/proc/${pid}`) ? readdirSync(`/proc/${pid}/task`) : [])

/** A group is busy while it has a thread that has just been started, or is exiting. */
const remove = (group) => {
  for (const deadline = performance.now() + 5_000; ;) {
    for (const thread of readFileSync(`${group}/tasks`, 'latin1').match(/\d+/g) ?? []) move(thread, root)
    try {
      return rmdirSync(group)
    } catch (error) {
      if (error.code !== 'EBUSY' || performance.now() > deadline) throw error
    }
  }
}

/** Gives each set of threads its own quota. Threads and processes that they start later share it. */
const limit = (sets, percent, periodUs) => {
  const groups = sets.map((threads) => {
    const group = `${root}/allwrite-bench-${threads[0]}`
    mkdirSync(group, { recursive: true })
    writeFileSync(`${group}/cpu.cfs_period_us`, String(periodUs))
    writeFileSync(`${group}/cpu.cfs_quota_us`, String((periodUs * percent) / 100))
    for (const thread of threads) move(thread, group)
    return group
  })
  const restore = () => {
    process.off('exit', restore)
    for (const group of groups) remove(group)
  }
  process.once('exit', restore)
  return restore
}

/**
 * Limits each thread of these processes.
 * @param {readonly number[]} pids
 * @param {number} percent of one core, at least 5
 * @returns {() => void} removes the limits
 */
export const slowDown = (pids, percent) =>
  limit(
    pids.flatMap(threadsOf).map((thread) => [thread]),
    percent,
    20_000,
  )

/**
 * Limits each machine, which is a list of processes with their descendants.
 * @param {readonly (readonly number[])[]} machines
 * @param {number} percent of one core, at least 10
 * @returns {Disposable}
 */
export const limitMachines = (machines, percent) => {
  const sets = machines.map((pids) => withDescendants(pids).flatMap(({ pid }) => threadsOf(pid)))
  return { [Symbol.dispose]: limit(sets, percent, 10_000) }
}
