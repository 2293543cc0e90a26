import { readFileSync, writeFileSync } from 'node:fs'

/** Returns the highest peak resident set size of the processes since the last call, in MiB (proc(5)). */
export const takePeakMiB = (pids) =>
  Math.max(
    ...pids.map((pid) => {
      const [, kibibytes] = /^VmHWM:\s*(\d+)/m.exec(readFileSync(`/proc/${pid}/status`, 'latin1'))
      writeFileSync(`/proc/${pid}/clear_refs`, '5')
      return Math.round(Number(kibibytes) / 1024)
    }),
  )
