/**
 * Runs a statement of the simple protocol that may become a bulk load (ADR 73), between the calls that begin and end it.
 *
 * A bulk load must begin before its statement, but the client sends the data of a COPY only after the COPY has started.
 * The session therefore starts the COPY and buffers the first data. If the data ends before the threshold, the session
 * passes it on, and nothing else happens. Otherwise it ends that COPY without rows, and runs the command again as a bulk
 * load. The client sees the CopyInResponse of the first COPY and the result of the second.
 *
 * @module
 */
import type { ClientFrame } from '../../../login/client-input.ts'
import { backendType } from '../../../wire/pgwire/frames.ts'
import { copyData, copyDone } from '../../../wire/pgwire/messages.ts'
import type { RoundTripOptions, RoundTripResult } from '../backend/channel.ts'
import { exchangeSingle } from '../transaction/single-statement.ts'
import type { Core } from '../core/core.ts'
import type { BulkLoad } from '../core/hooks.ts'
import { runCopy } from '../transaction/copy.ts'
import { withoutContext } from '../protocol/errors.ts'

type Send = (options: RoundTripOptions) => Promise<RoundTripResult>

const nothing = Buffer.alloc(0)

/** Reports the error of a hidden call as the error of the statement. */
function report(core: Core, options: RoundTripOptions, answer: RoundTripResult): RoundTripResult {
  const frame = answer.errorFrame && withoutContext(answer.errorFrame)
  const shown = frame && answer.error && options.error ? options.error(answer.error, frame) : frame
  if (shown) core.out.push(shown)
  return answer
}

async function runAsLoad(core: Core, options: RoundTripOptions, load: BulkLoad, send: Send): Promise<RoundTripResult> {
  core.expectDecodingExclusion()
  const begun = await load.begin()
  if (begun.error) return report(core, options, begun)
  // The statement has not succeeded until its rows are exported.
  const answer = await send({ ...options, keepComplete: true })
  if (answer.error || begun.value !== 'yes') return answer
  const ended = await load.end(answer.tag?.split(' ').at(-1) ?? '')
  return ended.error ? report(core, options, ended) : answer
}

/** @param query a Query with one statement */
export async function runBulkLoad(
  core: Core,
  query: Buffer,
  options: RoundTripOptions,
  load: BulkLoad,
): Promise<RoundTripResult> {
  const threshold = await load.threshold()
  if (typeof threshold === 'object') return report(core, options, threshold)
  const { emptyData } = load
  if (emptyData === undefined) {
    const send: Send = (sent) => exchangeSingle(core, query, sent)
    return threshold === undefined ? send(options) : runAsLoad(core, options, load, send)
  }

  const buffered: ClientFrame[] = []
  let restarts = false
  const track: RoundTripOptions['track'] = (kind, shown) =>
    restarts && kind === backendType.complete ? nothing : options.track?.(kind, shown)
  const { passedCount } = core.bruteForce
  const first = await runCopy(core, query, { ...options, track }, async (watch) => {
    const isLarge = threshold !== undefined && (await watch.buffer(buffered, threshold))
    // The backend handles a cancel only between two rows, so a COPY that ends without rows would discard it.
    restarts = isLarge && core.bruteForce.passedCount === passedCount
    if (!restarts) return watch.relay(() => buffered.shift())
    core.channel.write(emptyData.length > 0 ? [copyData(emptyData), copyDone] : copyDone)
  })
  if (!restarts || first.error) return first
  return runAsLoad(core, options, load, (sent) =>
    runCopy(core, query, { ...sent, hidesCopyIn: true }, async (watch) => {
      // A cancel that arrived between the two commands may have found the backend idle.
      if (core.bruteForce.passedCount !== passedCount) await core.bruteForce.passCancel()
      return watch.relay(() => buffered.shift())
    }),
  )
}
