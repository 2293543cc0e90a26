/**
 * Prints the summary at the end of a run: the flaky files, the failures, the slowest files, and node:test's counts
 * summed over all files.
 */

const slowestMax = 12

/** Formats a failure that occurred outside any test as node:test output. */
export function failure(what, details = '') {
  const lines = details.split('\n').map((line) => `  ${line}\n`)
  return `not ok - ${what}\n  ---\n${lines.join('')}  ...\n# tests 1\n# fail 1\n`
}

/**
 * @param results the path, exit code, output and duration in seconds of each file, and `flakyOutput` (retry.mjs)
 * @param note a line to print before the counts
 */
export function printReport(results, seconds, note) {
  const output = results.map((result) => result.output).join('')
  printFlaky(results)
  printFailures(output)
  printSeed()
  printSlowest(results)
  if (note !== undefined) process.stdout.write(`# ${note}\n\n`)
  printTotals(output, seconds)
}

/** Returns the TAP block of each failed test, except for those that failed only because a subtest did. */
export function failureBlocksIn(output) {
  const blocks = output.match(/^ *not ok (?:.*\n)(?: *---\n[^]*?\n *\.\.\.\n)?/gm) ?? []
  return blocks.filter(
    (block) => !/^.*# (?:TODO|SKIP)/.test(block) && !/^ *failureType: 'subtestsFailed'$/m.test(block),
  )
}

/** Returns the same blocks, shortened, as arrays of lines. */
function failuresIn(output) {
  return failureBlocksIn(output).map((block) => block.split('\n', 40).map((line) => line.slice(0, 300)))
}

/** Prints the first failure of each flaky file as a comment, so that no TAP reader counts it. */
function printFlaky(results) {
  for (const { path, flakyOutput } of results) {
    if (flakyOutput === undefined) continue
    const lines = failuresIn(flakyOutput).flatMap((block) => block.map((line) => `#   ${line}\n`))
    process.stdout.write(`\n# flaky: ${path} failed, and then passed alone\n${lines.join('')}`)
  }
}

/** Repeats the failures, so that the end of a long log shows what failed and why. */
function printFailures(output) {
  const failures = failuresIn(output)
  if (failures.length > 0) process.stdout.write(`\n# failed: ${failures.length}\n${failures.flat().join('\n')}\n`)
}

function printSeed() {
  const seed = process.env.ALLWRITE_TEST_SEED
  if (seed) process.stdout.write(`\n# to reproduce this run, set ALLWRITE_TEST_SEED=${seed}\n`)
}

/** Prints the slowest files, so that a slowdown is noticed. */
function printSlowest(results) {
  const slowest = results.toSorted((a, b) => b.seconds - a.seconds).slice(0, slowestMax)
  const lines = slowest.map(({ path, seconds }) => `# ${Math.round(seconds).toString().padStart(5)} s  ${path}`)
  process.stdout.write(`\n# slowest files\n${lines.join('\n')}\n\n`)
}

function printTotals(output, seconds) {
  const totals = new Map()
  for (const name of ['tests', 'suites', 'pass', 'fail', 'cancelled', 'skipped', 'todo']) totals.set(name, 0)
  for (const [, name, count] of output.matchAll(/^(?:#|ℹ) (tests|suites|pass|fail|cancelled|skipped|todo) (\d+)$/gm)) {
    totals.set(name, totals.get(name) + Number(count))
  }
  totals.set('duration_ms', Math.round(seconds * 1000))
  process.stdout.write([...totals].map(([name, count]) => `# ${name} ${count}\n`).join(''))
}
