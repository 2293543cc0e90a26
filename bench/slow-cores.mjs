/**
 * Simulates a machine with many slow cores: each thread of the chosen processes may use only a share of one core. A
 * serial bottleneck then shows on a small machine as it would on a large one. Requires root and cgroup v1.
 */
import { existsSync, mkdirSync, readFileSync, readdirSync, rmdirSync, writeFileSync } from 'node:fs'

const root = '/sys/fs/cgroup/cpu'
const periodUs = 20_000

export const slowCoresMissing = () =>
  process.getuid() === 0 && existsSync(`${root}/tasks`) ? false : 'requires root and the cpu controller of cgroup v1'

const move = (thread, group) => {
  try {
    writeFileSync(`${group}/tasks`, thread)
  } catch (error) {
    if (error.code !== 'ESRCH') throw error
  }
}

/**
 * @param {readonly number[]} pids
 * @param {number} percent of one core, at least 5
 * @returns {() => void} removes the limits
 */
export const slowDown = (pids, percent) => {
  const groups = pids
    .flatMap((pid) => readdirSync(`/proc/${pid}/task`))
    .map((thread) => {
      const group = `${root}/allwrite-bench-${thread}`
      mkdirSync(group, { recursive: true })
      writeFileSync(`${group}/cpu.cfs_period_us`, String(periodUs))
      writeFileSync(`${group}/cpu.cfs_quota_us`, String((periodUs * percent) / 100))
      move(thread, group)
      return group
    })
  const restore = () => {
    process.off('exit', restore)
    for (const group of groups) {
      for (const thread of readFileSync(`${group}/tasks`, 'latin1').match(/\d+/g) ?? []) move(thread, root)
      rmdirSync(group)
    }
  }
  process.once('exit', restore)
  return restore
}
