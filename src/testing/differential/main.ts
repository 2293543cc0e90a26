/**
 * `npm run differential`: runs the differential tester, and prints a script for each kind of failure and a summary.
 * The exit code is 0 if no history failed, 1 if one did, and 2 if the tester could not run.
 *
 * @module
 */
import { randomInt } from 'node:crypto'
import { fieldsOf } from '../errors.ts'
import { parseOptions, usage, type DifferentialOptions } from './options.ts'
import { formatFinding, formatSummary, runDifferential } from './run.ts'

/** The interval between progress messages, ms. */
const progressEveryMs = 30_000

const log = (text: string): void => void process.stderr.write(`${new Date().toISOString().slice(11, 19)} ${text}\n`)

const run = async (options: DifferentialOptions): Promise<number> => {
  const seed = options.seed ?? randomInt(2 ** 31)
  const stop = new AbortController()
  for (const name of ['SIGINT', 'SIGTERM'] as const) process.once(name, () => stop.abort())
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
  return report.failed === 0 ? 0 : 1
}

const main = async (args: readonly string[]): Promise<number> => {
  let options: DifferentialOptions
  try {
    options = parseOptions(args)
  } catch (thrown) {
    process.stderr.write(`differential: ${fieldsOf(thrown).message}\n\n${usage}`)
    return 2
  }
  if (options.print === undefined) return run(options)
  process.stdout.write(options.print)
  return 0
}

main(process.argv.slice(2)).then(
  (code) => (process.exitCode = code),
  (thrown: unknown) => {
    process.stderr.write(
      `differential: ${thrown instanceof Error ? (thrown.stack ?? thrown.message) : String(thrown)}\n`,
    )
    process.exitCode = 2
  },
)
