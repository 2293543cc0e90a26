/**
 * Preloaded into each process of the soak test's cluster. When the test changes the file `request`, the process collects its garbage
 * and appends its resource use to the file `samples`.
 *
 * @module
 */
import { appendFileSync, readdirSync, readFileSync, watchFile } from 'node:fs'
import { basename, join } from 'node:path'
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { isMainThread } from 'node:worker_threads'

export interface Sample {
  readonly round: number
  readonly pid: number
  /** The name of the process's main script. */
  readonly name: string
  /** The bytes of the heap and of buffers. */
  readonly heap: number
  readonly rss: number
  readonly descriptors: number
}

const dir = process.env['ALLWRITE_SOAK_DIR']

if (dir !== undefined && isMainThread) {
  setFlagsFromString('--expose-gc')
  const collect = runInNewContext('gc') as () => void
  watchFile(join(dir, 'request'), { interval: 200, persistent: false }, () => {
    // Buffers are freed only by the collection after the one that finds them.
    collect()
    collect()
    const { heapUsed, external, rss } = process.memoryUsage()
    const sample: Sample = {
      round: Number(readFileSync(join(dir, 'request'), 'utf8')),
      pid: process.pid,
      name: basename(process.argv[1] ?? '', '.js'),
      heap: heapUsed + external,
      rss,
      descriptors: readdirSync('/proc/self/fd').length,
    }
    appendFileSync(join(dir, 'samples'), `${JSON.stringify(sample)}\n`)
  })
}
