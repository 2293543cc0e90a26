/** Distinguishes flaky test files from broken ones. */

/**
 * Runs each failed file once more, one at a time. Stops at the first file that fails again, because the run has then
 * failed.
 *
 * @param rerun runs one file alone and returns its result, or undefined if it cannot be run
 * @returns the results, with each second result in place of the first. A file that passed only the second time has its
 * first output in `flakyOutput`.
 */
export async function retryFailures(results, rerun) {
  const final = [...results]
  for (const [index, first] of results.entries()) {
    if (first.code === 0) continue
    const second = await rerun(first.path)
    if (second === undefined) break
    final[index] = second.code === 0 ? { ...second, flakyOutput: first.output } : second
    if (second.code !== 0) break
  }
  return final
}
