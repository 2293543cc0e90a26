/**
 * Repeats test files that failed because the machine was slow or a port was busy.
 *
 * Any other failure stands, because a lost commit, a divergence or a wrong result is a bug even if it is rare. A failure
 * is therefore excused only by its error's type or code, and never by its message.
 */
import { failureBlocksIn } from './report.mjs'

/** node:test's own timeout, a wait or time limit that is declared to show only slowness (src/testing/wait.ts), and a busy port. */
const excuses = ["failureType: 'testTimeoutFailure'", "code: 'ERR_ONLY_SLOW'", "code: 'EADDRINUSE'"]

/** Returns true if the TAP block has this field. The lines of a message are indented further. */
const hasField = (block, field) => block.includes(`\n${' '.repeat(block.search(/\S/) + 2)}${field}\n`)

/** Returns true if the output shows a failure, and all its failures are excused. */
function isExcused(output) {
  // A test that was cancelled because its parent failed has shown nothing itself.
  const blocks = failureBlocksIn(output).filter((block) => !hasField(block, "failureType: 'cancelledByParent'"))
  return blocks.length > 0 && blocks.every((block) => excuses.some((field) => hasField(block, field)))
}

/**
 * Runs each failed file once more, one at a time. Stops at the first failure that stands, because the run has then failed.
 *
 * @param rerun runs one file alone and returns its result, or undefined if it cannot be run
 * @returns the results, with each second result in place of the first. A file that passed only the second time has its
 * first output in `flakyOutput`.
 */
export async function retryFailures(results, rerun) {
  const final = [...results]
  if (results.some(({ code, output }) => code !== 0 && !isExcused(output))) return final
  for (const [index, first] of results.entries()) {
    if (first.code === 0) continue
    const second = await rerun(first.path)
    if (second === undefined) break
    final[index] = second.code === 0 ? { ...second, flakyOutput: first.output } : second
    if (second.code !== 0) break
  }
  return final
}
