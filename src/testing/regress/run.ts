/**
 * Runs the files of a suite one at a time, on a bare server and on a cluster node, and reports the differences.
 *
 * Contract:
 *  1. Both sides run the same files in the same order, so each file finds the objects that earlier files left.
 * 2. After each file, the nodes must become quiescent at the same position. Otherwise the failure is reported for that
 *     file, not a later one.
 *  3. After the last file, all nodes must have equal rows and catalogs.
 *
 * A file that times out is killed and reported, and the run continues. Differences are returned as results, not thrown.
 *
 * @module
 */
import { chmodSync, existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { assertAllEqual, assertSameCatalogs, waitForQuiescence } from '../equality.ts'
import { fieldsOf } from '../errors.ts'
import { readAccepted } from './accepted.ts'
import { formatClassifiedHunks, hunksOf, classifyHunks, unusedAcceptedHunks } from './hunks.ts'
import type { ClassifiedHunk } from './hunks.ts'
import { normalise } from './normalise.ts'
import { runFile } from './psql.ts'
import type { Sides } from './sides.ts'

export interface CompareOptions {
  /** The directory that receives outputs and differences. */
  readonly outDir: string
  /** The directory that contains `<file>.diff`, `patterns.json` and `files.json`. */
  readonly acceptedDir: string
}

export interface RunOptions extends CompareOptions {
  /** A directory that contains `sql/`, and `data/` if the files need it. */
  readonly dir: string
  readonly files: readonly string[]
  readonly psql: string
  /** The timeout for each file on each side, in ms. */
  readonly fileMsMax: number
  /** Compare the nodes after every file, not only after the last. */
  readonly compareEach: boolean
  /** Stops the run after the current file. */
  readonly signal?: AbortSignal
  readonly say: (text: string) => void
}

export interface FileResult {
  readonly name: string
  readonly judged: readonly ClassifiedHunk[]
  /** The number of accepted hunks that did not occur. */
  readonly notSeen: number
  /** Problems other than output differences: a timeout, or nodes that do not become quiescent or that diverge. */
  readonly faults: readonly string[]
  readonly bareMs: number
  readonly clusterMs: number
}

export interface RunResult {
  readonly files: readonly FileResult[]
  /** The difference found by the final comparison of all nodes, or undefined if they are equal. */
  readonly difference: string | undefined
}

/** Under load, a node may lag or be unresponsive for a second. It must not stop or be considered damaged. */
const harmlessStates = new Set(['serving', 'catching_up', 'silent'])

/**
 * The time that nodes may take to become quiescent after a file, in ms. It is long because apply looks up rows one by
 * one if a table has no key or a type has no equality operator.
 */
const restMsMax = 300_000

/** Returns an error's message with passwords removed from URLs. */
const messageOf = (error: unknown): string => {
  const { message } = fieldsOf(error)
  const cause = error instanceof Error && error.cause !== undefined ? `: ${fieldsOf(error.cause).message}` : ''
  return `${message}${cause}`.replaceAll(/(:\/\/[^:@/\s]*):[^@\s]*@/g, '$1:…@')
}

const faultOf = async (check: () => Promise<unknown>): Promise<string | undefined> => {
  try {
    await check()
    return undefined
  } catch (error) {
    return messageOf(error)
  }
}

const compareNodes = (sides: Sides): Promise<string | undefined> =>
  faultOf(async () => {
    await assertAllEqual(sides.cluster, restMsMax)
    await assertSameCatalogs(sides.cluster, restMsMax)
  })

type Side = 'bare' | 'cluster'

/** Runs a file on one side and writes the normalised output to `<outDir>/<side>/<name>.out`. */
const runSide = async (
  options: RunOptions,
  side: Side,
  url: string,
  name: string,
): Promise<{ ms: number; inTime: boolean }> => {
  const path = outputPath(options, side, name)
  const begun = performance.now()
  const { dir, psql, fileMsMax: msMax } = options
  const inTime = await runFile({ psql, url, dir, buildDir: join(options.outDir, `${side}-build`), msMax }, name, path)
  // The output of encoding tests is not UTF-8, so use latin1 to preserve the bytes.
  writeFileSync(path, normalise(readFileSync(path, 'latin1')), 'latin1')
  return { ms: performance.now() - begun, inTime }
}

const outputPath = ({ outDir }: CompareOptions, side: Side, name: string): string => join(outDir, side, `${name}.out`)

/** Compares the outputs of a file, and writes the differences to `<outDir>/diff/<file>.diff`. */
const judgeFile = async (options: CompareOptions, name: string): Promise<Pick<FileResult, 'judged' | 'notSeen'>> => {
  const hunks = await hunksOf(outputPath(options, 'bare', name), outputPath(options, 'cluster', name))
  const accepted = readAccepted(options.acceptedDir, name)
  const judged = classifyHunks(hunks, accepted)
  writeFileSync(join(options.outDir, 'diff', `${name}.diff`), formatClassifiedHunks(judged), 'latin1')
  return { judged, notSeen: unusedAcceptedHunks(hunks, accepted).length }
}

/**
 * Rechecks the outputs of an earlier run, for use after the accepted differences have changed. That run's other faults
 * are no longer known.
 */
export const recheckOutputs = async (options: CompareOptions, files: readonly string[]): Promise<RunResult> => {
  const results: FileResult[] = []
  for (const name of files.filter((file) => existsSync(outputPath(options, 'cluster', file)))) {
    results.push({ name, ...(await judgeFile(options, name)), faults: [], bareMs: 0, clusterMs: 0 })
  }
  return { files: results, difference: 'not compared' }
}

const runOne = async (sides: Sides, options: RunOptions, name: string): Promise<FileResult> => {
  const stateChanges = sides.cluster.changes.length
  const [bare, cluster] = await Promise.all([
    runSide(options, 'bare', sides.bare.url, name),
    runSide(options, 'cluster', sides.cluster.urlOf(1), name),
  ])
  const verdict = await judgeFile(options, name)
  const seconds = options.fileMsMax / 1000
  const rest = await faultOf(() => waitForQuiescence(sides.cluster, restMsMax))
  const changes = sides.cluster.changes
    .slice(stateChanges)
    .filter(({ state }) => !harmlessStates.has(state))
    .map(({ id, state }) => `${id} ${state}`)
  const faults = [
    bare.inTime ? undefined : `the bare server did not end it within ${seconds} s`,
    cluster.inTime ? undefined : `the cluster did not end it within ${seconds} s`,
    changes.length === 0 ? undefined : `nodes left service: ${changes.join(', ')}`,
    rest,
    options.compareEach && rest === undefined ? await compareNodes(sides) : undefined,
  ].filter((fault) => fault !== undefined)
  return { name, ...verdict, faults, bareMs: bare.ms, clusterMs: cluster.ms }
}

/**
 * Creates the output directories. The build directories are world-writable, because the servers may run as another
 * user.
 */
const prepareFolders = (outDir: string): void => {
  for (const side of ['bare', 'cluster']) {
    mkdirSync(join(outDir, side), { recursive: true })
    for (const folder of [`${side}-build`, `${side}-build/results`]) {
      mkdirSync(join(outDir, folder), { recursive: true })
      chmodSync(join(outDir, folder), 0o777)
    }
  }
  mkdirSync(join(outDir, 'diff'), { recursive: true })
}

const notAccepted = ({ judged }: FileResult): number => judged.filter(({ reason }) => reason === undefined).length

const line = (result: FileResult): string => {
  const { name, judged, faults, bareMs, clusterMs } = result
  const open = notAccepted(result)
  const verdict =
    judged.length === 0 ? 'equal' : open === 0 ? `accepted (${judged.length})` : `DIFFERS (${open} of ${judged.length})`
  const times = `${(bareMs / 1000).toFixed(1)} s, ${(clusterMs / 1000).toFixed(1)} s`
  return [`${name.padEnd(28)} ${verdict.padEnd(20)} ${times}`, ...faults.map((fault) => `  ! ${fault}`)].join('\n')
}

/** Runs the files; differences are written to `<outDir>/diff/<file>.diff`. */
export const runSuite = async (sides: Sides, options: RunOptions): Promise<RunResult> => {
  prepareFolders(options.outDir)
  const files: FileResult[] = []
  for (const name of options.files) {
    if (options.signal?.aborted === true) break
    const result = await runOne(sides, options, name)
    files.push(result)
    options.say(line(result))
  }
  return { files, difference: await compareNodes(sides) }
}

/** Returns true if the run had no faults and all differences are accepted. */
export const isClean = ({ files, difference }: RunResult): boolean =>
  difference === undefined && files.every((file) => notAccepted(file) === 0 && file.faults.length === 0)

/** Formats the totals: files by result, and accepted hunks by reason. */
export const formatSummary = (result: RunResult): string => {
  const { files, difference } = result
  const equal = files.filter(({ judged }) => judged.length === 0)
  const open = files.filter((file) => notAccepted(file) > 0)
  const faulty = files.filter(({ faults }) => faults.length > 0)
  const stale = files.filter((file) => file.notSeen > 0)
  const reasons = new Map<string, { hunks: number; files: number }>()
  for (const { judged } of files) {
    const own = judged.flatMap(({ reason }) => reason ?? [])
    for (const reason of own) {
      const sum = reasons.get(reason) ?? { hunks: 0, files: 0 }
      reasons.set(reason, { ...sum, hunks: sum.hunks + 1 })
    }
    for (const reason of new Set(own)) {
      const sum = reasons.get(reason)
      if (sum !== undefined) sum.files += 1
    }
  }
  return [
    `${files.length} files: ${equal.length} equal, ${files.length - equal.length - open.length} differ as documented, ${open.length} differ otherwise`,
    ...[...reasons]
      .toSorted(([, a], [, b]) => b.files - a.files)
      .map(([reason, sum]) => `  ${reason.padEnd(28)} ${sum.hunks} places in ${sum.files} files`),
    ...(open.length === 0 ? [] : [`not accepted: ${open.map(({ name }) => name).join(' ')}`]),
    ...(stale.length === 0
      ? []
      : [`accepted, but not there: ${stale.map((file) => `${file.name} (${file.notSeen})`).join(' ')}`]),
    ...(faulty.length === 0 ? [] : [`faults: ${faulty.map(({ name }) => name).join(' ')}`]),
    difference === undefined ? 'all nodes equal, rows and catalogs' : `the nodes DIFFER: ${difference}`,
    '',
  ].join('\n')
}
