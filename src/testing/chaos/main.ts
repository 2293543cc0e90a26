/**
 * `npm run chaos`: runs workloads under faults for a given time and prints a report. The exit code is 0 if the run was
 * clean, 1 if it was not, and 2 if it could not run.
 *
 * @module
 */
import { randomInt } from 'node:crypto'
import { cpSync, statSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, join } from 'node:path'
import { createRandom } from '../../core/testing/random.ts'
import type { Cluster } from '../cluster.ts'
import { assertReplayEqual } from '../replay.ts'
import { createChaosEnvironment } from './environment.ts'
import { parseOptions, usage } from './options.ts'
import type { ChaosOptions } from './options.ts'
import { formatReport, isClean } from './report.ts'
import type { Report } from './report.ts'
import { runWorkload } from './run.ts'
import type { RunResult, Target } from './run.ts'
import { suite } from './suite.ts'

/** The interval between progress messages, in ms. */
const progressEveryMs = 10_000

/** Removes passwords from URLs, because reports are published. */
const withoutPasswords = (text: string): string => text.replaceAll(/(:\/\/[^:@/\s]*):[^@\s]*@/g, '$1:…@')

const say = (text: string): void => void process.stderr.write(`${new Date().toISOString().slice(11, 19)} ${text}\n`)

const runAll = async (target: Target, options: ChaosOptions, seed: number, stop: AbortSignal): Promise<RunResult[]> => {
  const random = createRandom(seed)
  const results: RunResult[] = []
  const secondsEach = (options.minutes * 60) / options.workloads.length
  for (const name of options.workloads) {
    if (stop.aborted) break
    say(`${name}: ${secondsEach.toFixed(0)} s`)
    const begun = performance.now()
    const timer = setInterval(() => {
      say(`${name}: ${((performance.now() - begun) / 1000).toFixed(0)} of ${secondsEach.toFixed(0)} s`)
    }, progressEveryMs)
    const workload = suite[name]()
    try {
      const result = await runWorkload(target, workload, {
        random: random.fork(),
        seconds: secondsEach,
        interrupted: stop,
        faultEveryMs: options.faultEvery === 0 ? false : options.faultEvery * 1000,
        tell: say,
        ...(options.probeEvery === 0 ? {} : { probeEveryMs: options.probeEvery }),
      })
      results.push(result)
      const { transactions, failed, unknown, anomalies } = result.verdict
      say(
        `${name}: ${transactions} committed, ${failed} aborted, ${unknown} unknown, anomalies ${JSON.stringify(anomalies)}, ` +
          `${result.probe?.lost ?? 0} of the probe's writes lost, ${result.strikes.length} faults${result.divergence === undefined ? '' : ', the nodes DIFFER'}`,
      )
      if (Object.keys(anomalies).length > 0 && workload.history !== undefined) {
        const file = join(tmpdir(), `allwrite-${name}-${seed}.jsonl`)
        writeFileSync(file, [...workload.history()].join('\n'))
        say(`its history is in ${file}`)
      }
    } finally {
      clearInterval(timer)
    }
  }
  return results
}

const replay = async (cluster: Cluster | undefined): Promise<Report['replay']> => {
  if (cluster === undefined) return undefined
  say('replaying the whole journal into a fresh server')
  try {
    const { entries, ms } = await assertReplayEqual(cluster)
    return { equal: true, text: `equal to the nodes (${entries} entries in ${(ms / 1000).toFixed(1)} s)` }
  } catch (thrown) {
    return { equal: false, text: `**failed**: ${thrown instanceof Error ? thrown.message : String(thrown)}` }
  }
}

/**
 * Copies the logs of all processes out of the cluster directories before those are removed, so that a failure can be
 * diagnosed.
 */
const keepLogs = (clusters: readonly Cluster[], seed: number): void => {
  if (clusters.length === 0) return
  const kept = join(tmpdir(), `allwrite-chaos-${seed}`)
  // Skip data directories, which may change or disappear during the copy.
  const isKept = (path: string): boolean =>
    statSync(path, { throwIfNoEntry: false })?.isDirectory() === true
      ? !/^(pgdata|segments|spool)/.test(basename(path))
      : /\.log(\.\d+)?$/.test(path)
  for (const { dir, host } of clusters) {
    cpSync(dir, host === undefined ? kept : join(kept, `host${host.number}`), { recursive: true, filter: isKept })
  }
  say(`the logs are in ${kept}`)
}

const main = async (args: readonly string[]): Promise<number> => {
  let options: ChaosOptions
  try {
    options = parseOptions(args)
  } catch (thrown) {
    process.stderr.write(`chaos: ${thrown instanceof Error ? thrown.message : String(thrown)}\n\n${usage}`)
    return 2
  }
  const seed = options.seed ?? randomInt(2 ** 31)
  const stop = new AbortController()
  for (const name of ['SIGINT', 'SIGTERM'] as const) process.once(name, () => stop.abort())
  await using ground = await createChaosEnvironment(options, (text) => say(`seed ${seed}, ${withoutPasswords(text)}`))
  let results: readonly RunResult[]
  try {
    results = await runAll(ground.target, options, seed, stop.signal)
  } catch (thrown) {
    keepLogs(ground.clusters(), seed)
    throw thrown
  }
  const report: Report = {
    head: {
      date: new Date().toISOString(),
      command: withoutPasswords(['npm run chaos --', ...args].join(' ')),
      seed,
      target: ground.name,
    },
    results,
    replay: await replay(ground.replayed),
  }
  const text = formatReport(report)
  if (options.report !== undefined) writeFileSync(options.report, text)
  process.stdout.write(text)
  if (isClean(report)) return 0
  keepLogs(ground.clusters(), seed)
  return 1
}

main(process.argv.slice(2)).then(
  (code) => (process.exitCode = code),
  (thrown: unknown) => {
    process.stderr.write(`chaos: ${thrown instanceof Error ? (thrown.stack ?? thrown.message) : String(thrown)}\n`)
    process.exitCode = 2
  },
)
