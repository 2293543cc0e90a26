/**
 * `npm run differential`: runs the differential tester, and prints a script for each kind of failure and a summary.
 * The exit code is 0 if no history failed, 1 if one did, and 2 if the tester could not run.
 *
 * @module
 */
import { randomInt } from 'node:crypto'
import { log, runCommand } from './command.ts'
import { parseOptions, usage, type DifferentialOptions } from './options.ts'
import { formatFinding, formatSummary, runDifferential } from './run.ts'

/** The interval between progress messages, ms. */
const progressEveryMs = 30_000

const run = async (options: DifferentialOptions, stop: AbortController): Promise<boolean> => {
  const seed = options.seed ?? randomInt(2 ** 31)
  const deadline = performance.now() + options.minutes * 60_000
  let loggedMs = performance.now()
  log(`the first seed is ${seed}`)
  const report = await runDifferential({
    ...options,
    seed,
    signal: stop.signal,
    onHistory({ histories, failed }, finding) {
      if (finding !== undefined) process.stdout.write(`${formatFinding(finding)}\n`)
      if (performance.now() > deadline) stop.abort()
      if (performance.now() < loggedMs + progressEveryMs) return
      loggedMs = performance.now()
      log(`${histories} histories, ${failed} failed`)
    },
  })
  process.stdout.write(`${formatSummary(report)}\n`)
  return report.failed === 0
}

await runCommand('differential', usage, parseOptions, run)
