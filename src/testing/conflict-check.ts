/**
 * Checks G66 when a test cluster is disposed of: without a second writing node or a failure, the nodes count no conflict. A
 * conflict is counted even if a retry or a replay hides it.
 *
 * The check applies only if the harness has observed that precondition:
 * 1. The test has used nothing of the cluster but its default endpoint, its status and the comparisons of equality.ts.
 * 2. Only one node has counted commits or conflicts.
 * 3. No node has changed its state.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'

/** The nodes report their counters twice in this many ms. */
const reportedMs = 600

const sample = /^allwrite_(transactions_committed|conflicts)_total\{node="(\w+)",database="([^"]*)".* [1-9]\d*$/gm

/** Returns the samples of the conflicts in one database or in all, unless several nodes have written there. */
export const conflictsOfSoleWriter = (metrics: string, database?: string): string[] => {
  const samples = [...metrics.matchAll(sample)].filter((match) => database === undefined || match[3] === database)
  if (new Set(samples.map(([, , node]) => node)).size > 1) return []
  return samples.flatMap(([line, counter]) => (counter === 'conflicts' ? line : []))
}

const harmless: ReadonlySet<PropertyKey> = new Set(['url', 'status', 'then'])
const originals = new WeakMap<object, object>()

/** Returns the cluster for code that only reads from its nodes, so that the check still applies. */
export const unobserved = <T extends object>(cluster: T): T => (originals.get(cluster) as T | undefined) ?? cluster

export interface ConflictCheckOptions {
  /** The HTTP API's URL. */
  readonly api: string
  readonly database?: string
  readonly isUndisturbed?: () => boolean
}

/** Reports as {@link AgentErrors.check} does, so that the remaining `after` hooks run. */
const check = async ({ api, database, isUndisturbed }: ConflictCheckOptions): Promise<void> => {
  await delay(reportedMs)
  if (isUndisturbed?.() === false) return
  const response = await fetch(`${api}/metrics`)
  if (!response.ok) throw new Error(`could not read the metrics: status ${response.status}`)
  const lines = conflictsOfSoleWriter(await response.text(), database).map((line) => `  ${line}\n`)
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
