/**
 * `npm run wire`: runs the wire-level differential tester, and prints and saves a script for each kind of difference.
 * The exit code is 0 if it found none, 1 if it found one, and 2 if the tester could not run.
 *
 * @module
 */
import { randomInt } from 'node:crypto'
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { resolve } from 'node:path'
import { log, runCommand } from '../differential/command.ts'
import { Environment } from './environment.ts'
import { parseOptions, usage, type WireOptions } from './options.ts'
import { profileNamed } from './profiles.ts'
import { formatFinding, Report, type Finding } from './report.ts'
import { replay, runProfile } from './run.ts'

const print = (text: string): void => void process.stdout.write(`${text}\n`)

const search = async (environment: Environment, options: WireOptions, signal: AbortSignal): Promise<boolean> => {
  const report = new Report()
  const onFinding = (finding: Finding): void => {
    const file = resolve(options.out, `${finding.profile}-${finding.seed}-${report.findings.length}.json`)
    mkdirSync(options.out, { recursive: true })
    writeFileSync(file, JSON.stringify(finding))
    print(`${formatFinding(finding)}\nnpm run wire -- --replay ${file}\n`)
  }
  const searchMsMax = (options.seconds * 1_000) / options.profiles.length
  let seed = options.seed ?? randomInt(2 ** 31)
  try {
    for (const profile of options.profiles) {
      if (signal.aborted) break
      log(`profile ${profile.name} starts with seed ${seed}`)
      seed = await runProfile(environment, profile, report, { ...options, seed, searchMsMax, signal, onFinding })
    }
  } finally {
    print(report.summary())
  }
  return report.isClean
}

const replayFiles = async (
  environment: Environment,
  { files, profiles, hangMs }: WireOptions,
  signal: AbortSignal,
): Promise<boolean> => {
  let isClean = true
  for (const file of files) {
    const { seed, script, profile: saved }: Finding = JSON.parse(readFileSync(file, 'utf8'))
    for (const profile of profiles.length > 0 ? profiles : [profileNamed(saved)]) {
      signal.throwIfAborted()
      const failure = await replay(environment, profile, { seed, script }, hangMs)
      print(`${file}, profile ${profile.name}: ${failure === undefined ? 'no difference' : 'DIFFERENT'}`)
      if (failure === undefined) continue
      isClean = false
      const { signature, message: detail } = failure
      print(`${formatFinding({ seed, script, signature, detail, profile: profile.name, repeats: 'in a replay' })}\n`)
    }
  }
  const errors = environment.loggedErrors()
  for (const entry of errors) print(entry)
  return isClean && errors.length === 0
}

await runCommand('wire', usage, parseOptions, async (options, { signal }) => {
  await using environment = await Environment.start(options.threads)
  return await (options.files.length > 0 ? replayFiles : search)(environment, options, signal)
})
