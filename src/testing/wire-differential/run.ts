/**
 * The wire-level differential tester. It sends the same protocol messages to a cluster and to one plain PostgreSQL server.
 *
 * Contract
 * 1. A profile and a seed determine a script. Timing, and so the effect of a fault, is not reproducible.
 * 2. Any difference is a finding, unless accepted.ts lists it. So is an error in an agent's or the proxy's log.
 * 3. The first script with each kind of difference is shrunk after the profile's search has ended.
 *
 * Failure cases: if the cluster does not recover from a fault, or the tester's own queries fail, the run rejects.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { createRandom, type Random } from '../../core/testing/random.ts'
import { Failure } from '../differential/failure.ts'
import { generateConcurrent } from './concurrent.ts'
import type { Environment, Lane } from './environment.ts'
import { generateScript } from './generate.ts'
import type { Profile } from './profiles.ts'
import type { Finding, Report } from './report.ts'
import { atEveryBoundary, check, checkWithFault, lagOnce, type AnyScript, type Result } from './round.ts'
import { shrinkScript } from './shrink.ts'

export interface RunOptions {
  /** The seed of the first script. The others follow consecutively. */
  readonly seed: number
  /** The search ends at the first of these limits. A round with a fault is always completed. */
  readonly scriptsMax: number
  readonly searchMsMax: number
  /** The time limit for shrinking one finding. */
  readonly shrinkMsMax: number
  readonly hangMs: number
  readonly signal?: AbortSignal
  readonly onFinding?: (finding: Finding) => void
}

/** One in this many seeds gives a concurrent script. */
const concurrentEvery = 6
/** A script that has hung for the full time is shrunk with this shorter limit. */
const shrinkHangMs = 4_000
/** If a script does not fail alone, up to this many copies run at the same time. */
const repeatLanesMax = 8

type Seeded = Pick<Finding, 'seed' | 'script'>

interface Search {
  readonly environment: Environment
  readonly lanes: readonly Lane[]
  readonly random: Random
  isOver(): boolean
  generate(lane: Lane): Promise<Seeded>
  record(seeded: Seeded, result: Result): void
}

const startLag = ({ cluster }: Environment, { lags }: Profile, random: Random): AsyncDisposable => {
  const stop = new AbortController()
  const repeat = async (): Promise<void> => {
    while (!stop.signal.aborted) {
      await lagOnce(cluster, random)
      await delay(random.int(600))
    }
  }
  const stopped = lags === true ? repeat() : Promise.resolve()
  // Disposal reports the error.
  stopped.catch(() => undefined)
  return {
    [Symbol.asyncDispose]() {
      stop.abort()
      return stopped
    },
  }
}

const searchLane = async (search: Search, lane: Lane): Promise<void> => {
  while (!search.isOver()) {
    const seeded = await search.generate(lane)
    search.record(seeded, await check(lane, seeded.script))
  }
}

/** A third of the lanes go through every boundary of one script. Each of the others takes one boundary of a new script. */
const searchWithFaults = async (search: Search, fault: NonNullable<Profile['fault']>): Promise<void> => {
  const { environment, lanes, random } = search
  const generateVariants = async (lane: Lane): Promise<Seeded[]> => {
    const { seed, script } = await search.generate(lane)
    const hasBoundaries = script.kind === 'sequential' && script.steps.length > 0
    return (hasBoundaries ? atEveryBoundary(script, createRandom(seed)) : [script]).map((one) => ({
      seed,
      script: one,
    }))
  }
  const sweep: Seeded[] = []
  const sweepLanes = Math.floor(lanes.length / 3)
  while (!search.isOver()) {
    const samples = await Promise.all(lanes.slice(sweepLanes).map(generateVariants))
    while (sweep.length < sweepLanes) sweep.push(...(await generateVariants(lanes[0]!)))
    const round = [...sweep.splice(0, sweepLanes), ...samples.map((all) => createRandom(all[0]!.seed).pick(all))]
    const work = round.map(({ script }, at) => [lanes[at]!, script] as const)
    for (const [at, result] of (await checkWithFault(environment, fault, work, random)).entries())
      search.record(round[at]!, result)
  }
}

type Attempt = (script: AnyScript) => Promise<Failure[]>

/** Returns the ways to repeat a script, the cheapest first: alone, and then in several lanes with the profile's fault. */
const attemptsOf = (environment: Environment, lanes: readonly Lane[], random: Random): Attempt[] =>
  [1, repeatLanesMax].map((count) => async (script) => {
    const work = lanes.slice(0, count).map((lane) => [lane, script] as const)
    const fault = count === 1 ? undefined : lanes[0]?.profile.fault
    const results = await (fault === undefined
      ? Promise.all(work.map((one) => check(...one)))
      : checkWithFault(environment, fault, work, random))
    return results.filter((result) => result instanceof Failure)
  })

const shrinkFinding = async (
  environment: Environment,
  profile: Profile,
  finding: Finding,
  options: RunOptions,
): Promise<Finding> => {
  const deadline = performance.now() + options.shrinkMsMax
  const lanes = await environment.lanesOf(
    profile,
    /\bhang\b|notifications/.test(finding.signature) ? shrinkHangMs : options.hangMs,
  )
  let { detail } = finding
  for (const [at, attempt] of attemptsOf(environment, lanes, createRandom(finding.seed)).entries()) {
    const fails = async (script: AnyScript): Promise<boolean> => {
      if (performance.now() >= deadline || options.signal?.aborted === true) return false
      const failure = (await attempt(script)).find(({ signature }) => signature === finding.signature)
      detail = failure?.message ?? detail
      return failure !== undefined
    }
    if (!(await fails(finding.script))) continue
    const script = await shrinkScript(finding.script, fails)
    return { ...finding, script, detail, repeats: at === 0 ? 'alone' : `with ${profile.fault ?? 'other lanes'}` }
  }
  return finding
}

/** Runs the scripts of one profile, and adds the results to the report. Returns the next unused seed. */
export const runProfile = async (
  environment: Environment,
  profile: Profile,
  report: Report,
  options: RunOptions,
): Promise<number> => {
  const lanes = await environment.lanesOf(profile, options.hangMs)
  const random = createRandom(options.seed)
  await using _ = startLag(environment, profile, random.fork())
  const deadline = performance.now() + options.searchMsMax
  const found: Finding[] = []
  let nextSeed = options.seed
  const search: Search = {
    environment,
    lanes,
    random,
    isOver: () =>
      nextSeed - options.seed >= options.scriptsMax || performance.now() > deadline || options.signal?.aborted === true,
    async generate({ plain }) {
      const seed = nextSeed++
      const isConcurrent = seed % concurrentEvery === 0
      return { seed, script: isConcurrent ? generateConcurrent(seed) : await generateScript(plain, profile, seed) }
    },
    record(seeded, result) {
      if (report.add(profile.name, result) && result instanceof Failure)
        found.push({ ...seeded, profile: profile.name, signature: result.signature, detail: result.message })
    },
  }
  let isUsable = false
  try {
    if (profile.fault === undefined) await Promise.all(lanes.map((lane) => searchLane(search, lane)))
    else await searchWithFaults(search, profile.fault)
    isUsable = true
  } finally {
    for (const original of found) {
      const finding = isUsable
        ? await shrinkFinding(environment, profile, original, options).catch(() => original)
        : original
      report.findings.push(finding)
      options.onFinding?.(finding)
    }
    report.loggedErrors = environment.loggedErrors()
  }
  return nextSeed
}

/** Runs a saved script again. Returns its first difference. */
export const replay = async (
  environment: Environment,
  profile: Profile,
  { seed, script }: Seeded,
  hangMs: number,
): Promise<Failure | undefined> => {
  const lanes = await environment.lanesOf({ ...profile, lanes: Math.min(profile.lanes, repeatLanesMax) }, hangMs)
  await using _ = startLag(environment, profile, createRandom(seed))
  for (const attempt of attemptsOf(environment, lanes, createRandom(seed))) {
    const [failure] = await attempt(script)
    if (failure !== undefined) return failure
  }
  return undefined
}
