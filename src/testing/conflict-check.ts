/**
 * Checks G66: without a second writing node or a failure, the cluster counts no conflict, retry or replay.
 *
 * A test can check one piece of work with {@link withoutConflicts}. In addition, the disposal of a test cluster checks the whole file if the
 * harness has observed the precondition:
 * 1. The test has used nothing of the cluster but its default endpoint, its status and the comparisons of the nodes.
 * 2. Only one node has counted commits or conflicts.
 * 3. No node has changed its state.
 *
 * @module
 */
import assert from 'node:assert/strict'
import { setTimeout as delay } from 'node:timers/promises'

/** The nodes report their counters twice in this many ms. */
const reportedMs = 600

const sample = /^(allwrite_(?:transactions_committed|conflicts|retries|proxy_masked_conflicts)_total\{.*\}) (\d+)$/gm

const countersOf = (metrics: string): Map<string, number> =>
  new Map([...metrics.matchAll(sample)].map(([, series = '', count]) => [series, Number(count)]))

const labelOf = (series: string, label: string): string | undefined =>
  new RegExp(`[{,]${label}="([^"]*)"`).exec(series)?.[1]

/** Returns the counters that have risen between two readings, each with its increase. */
const increases = (before: string, after: string): string[] => {
  const earlier = countersOf(before)
  return [...countersOf(after)].flatMap(([series, count]) => {
    const increase = count - (earlier.get(series) ?? 0)
    return increase > 0 ? `${series} ${increase}` : []
  })
}

const isConflict = (line: string): boolean => !line.startsWith('allwrite_transactions_committed')
const isOfNode = (line: string): boolean => labelOf(line, 'node') !== undefined

/** Returns the new conflicts, retries and replays in one database or in all, unless several nodes have written there. */
export const conflictsOfSoleWriter = (before: string, after: string, database?: string): string[] => {
  const lines = increases(before, after).filter(
    (line) => database === undefined || (labelOf(line, 'database') ?? database) === database,
  )
  return new Set(lines.flatMap((line) => labelOf(line, 'node') ?? [])).size > 1 ? [] : lines.filter(isConflict)
}

/** @param api the HTTP API's URL */
export const readMetrics = async (api: string): Promise<string> => {
  const response = await fetch(`${api}/metrics`)
  if (!response.ok) throw new Error(`could not read the metrics: status ${response.status}`)
  return response.text()
}

const readReported = (api: string): Promise<string> => delay(reportedMs).then(() => readMetrics(api))

interface Watched {
  readonly changes: readonly unknown[]
  command(args: readonly string[]): Promise<string>
}

/**
 * Runs work that writes on one node only, and asserts that no node has counted a conflict or a retry, unless one has changed its state.
 */
export const withoutConflicts = async <T>(cluster: Watched, work: () => Promise<T>): Promise<T> => {
  const { http }: { http: string } = JSON.parse(await cluster.command(['status', '--json']))
  const [changes, before] = [cluster.changes.length, await readReported(http)]
  const result = await work()
  const lines = increases(before, await readReported(http)).filter((line) => isConflict(line) && isOfNode(line))
  if (cluster.changes.length === changes)
    assert.deepEqual(lines, [], `conflicts with one writing node (G66): ${lines.join(', ')}`)
  return result
}

const harmless: ReadonlySet<PropertyKey> = new Set(['url', 'status', 'then'])
const originals = new WeakMap<object, object>()

/** Returns the cluster for code that only reads from its nodes, so that the check still applies. */
export const unobserved = <T extends object>(cluster: T): T => (originals.get(cluster) as T | undefined) ?? cluster

export interface ConflictCheckOptions {
  /** The HTTP API's URL. */
  readonly api: string
  readonly database?: string
  /** The metrics at the start, if earlier files have used the cluster. */
  readonly before?: string
  readonly isUndisturbed?: () => boolean
}

/** Reports as {@link AgentErrors.check} does, so that the remaining `after` hooks run. */
const check = async ({ api, database, before = '', isUndisturbed }: ConflictCheckOptions): Promise<void> => {
  await delay(reportedMs)
  if (isUndisturbed?.() === false) return
  const lines = conflictsOfSoleWriter(before, await readMetrics(api), database).map((line) => `  ${line}\n`)
  if (lines.length === 0) return
  process.stderr.write(`not ok - the only writing node counted conflicts (G66)\n  ---\n${lines.join('')}  ...\n`)
  process.exitCode = 1
}

/** Returns a view of the cluster that observes its use, and runs the check before its disposal. */
export const withConflictCheck = <T extends AsyncDisposable>(cluster: T, options: ConflictCheckOptions): T => {
  let applies = true
  const dispose = async (): Promise<void> => {
    try {
      if (applies) await check(options)
    } finally {
      applies = false
      await cluster[Symbol.asyncDispose]()
    }
  }
  const observed = new Proxy(cluster, {
    get(target, member) {
      if (member === Symbol.asyncDispose) return dispose
      applies &&= harmless.has(member)
      return Reflect.get(target, member)
    },
  })
  originals.set(observed, cluster)
  return observed
}
