/**
 * Progress messages for long operations, with an estimate of the time remaining.
 *
 * @module
 */

/** The interval between reports is a tenth of the time so far, within these bounds, in ms. */
const intervalMsMin = 1_000
const intervalMsMax = 10_000
/** An earlier estimate would be mostly the time of starting up. */
const estimateAfterMs = 3_000

export interface ProgressOutput {
  /** The time in ms. */
  readonly now: () => number
  readonly onProgress: (text: string) => void
}

const roundedTime = (ms: number): string => {
  const seconds = Math.ceil(ms / 1_000)
  if (seconds < 100) return `${seconds} s`
  const minutes = Math.round(seconds / 60)
  return minutes < 100 ? `${minutes} min` : `${(minutes / 60).toFixed(1)} h`
}

/** Returns a suffix such as ", about 3 min left". It is empty if there is no basis for an estimate. */
export const timeLeftText = (elapsedMs: number, done: number, total: number): string =>
  elapsedMs < estimateAfterMs || done <= 0 || done >= total
    ? ''
    : `, about ${roundedTime((elapsedMs * (total - done)) / done)} left`

/** Returns a callback that may be called at any rate, for an operation that begins now. */
export const createProgressReporter = (
  { now, onProgress }: ProgressOutput,
  describe: (done: number, total: number) => string,
): ((done: number, total: number) => void) => {
  const begunMs = now()
  let reportedMs = begunMs
  return (done, total) => {
    const elapsedMs = now() - begunMs
    if (now() - reportedMs < Math.min(Math.max(elapsedMs / 10, intervalMsMin), intervalMsMax)) return
    reportedMs = now()
    onProgress(describe(done, Math.max(done, total)) + timeLeftText(elapsedMs, done, total))
  }
}

/** Describes a transfer of bytes. @param action for example "copying n1" */
export const describeTransfer =
  (action: string) =>
  (bytes: number, total: number): string =>
    `${action}: ${(bytes / 2 ** 20).toFixed(0)} of ${(total / 2 ** 20).toFixed(0)} MiB`

/** Passes on batches of journal entries, and reports how many of `total` have been read. @param action for example "archiving the journal" */
export async function* withEntryProgress<Batch extends readonly unknown[]>(
  output: ProgressOutput,
  action: string,
  total: number,
  batches: AsyncIterable<Batch>,
): AsyncGenerator<Batch> {
  const report = createProgressReporter(output, (done) => `${action}: ${done} of ${total} entries`)
  let done = 0
  for await (const batch of batches) {
    yield batch
    report((done += batch.length), total)
  }
}
