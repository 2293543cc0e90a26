/**
 * Keeps a temporary restore from filling its file system, which a running cluster may also use.
 *
 * @module
 */
import { statfsSync } from 'node:fs'
import { AllwriteError } from '../core/errors.ts'

const MiB = 2 ** 20
const reserveShare = 0.1
const reserveBytesMax = 5 * 1024 * MiB
/** No disk writes the reserve within this time. */
const checkEveryMs = 100

const requireFreeSpace = (dir: string, neededBytes: number): void => {
  const { bavail, blocks, bsize } = statfsSync(dir)
  const reserveBytes = Math.min(blocks * bsize * reserveShare, reserveBytesMax)
  if (bavail * bsize >= neededBytes + reserveBytes) return
  const [free, needed, reserve] = [bavail * bsize, neededBytes, reserveBytes].map((bytes) => Math.round(bytes / MiB))
  const demand = neededBytes > 0 ? `The backup needs at least ${needed} MiB.` : 'The restore was cancelled.'
  throw new AllwriteError('unavailable', `not enough free space in "${dir}"`, {
    detail: `${demand} ${free} MiB are free, and ${reserve} MiB must remain free.`,
    hint: 'Pass a directory on another file system to --work.',
  })
}

/**
 * Runs `work` if `neededBytes` fit into `dir` beside a reserve. Aborts it if the free space falls below the reserve, because the
 * size of the data after a replay is not known in advance.
 * @throws AllwriteError unavailable in both cases
 */
export const withFreeSpace = async (
  dir: string,
  neededBytes: number,
  work: (signal: AbortSignal) => Promise<void>,
): Promise<void> => {
  requireFreeSpace(dir, neededBytes)
  const shortage = new AbortController()
  const timer = setInterval(() => {
    try {
      requireFreeSpace(dir, 0)
    } catch (thrown) {
      shortage.abort(thrown)
    }
  }, checkEveryMs)
  try {
    await work(shortage.signal)
  } catch (thrown) {
    shortage.signal.throwIfAborted()
    throw thrown
  } finally {
    clearInterval(timer)
  }
}
