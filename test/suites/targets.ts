/**
 * Starts the bare server and the cluster that a suite runs against, and checks the nodes after the suite.
 *
 * @module
 */
import assert from 'node:assert/strict'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { withClient } from '#testing/client.ts'
import { assertAllEqual, assertSameCatalogs, catalogs, checksums } from '#testing/equality.ts'
import { startPair, type Pair } from '#testing/pair.ts'
import {
  rerunsMax,
  compare,
  differencesOf,
  type Comparison,
  type EndpointKind,
  type KnownDifference,
  type Result,
  type Suite,
} from './suite.ts'

export interface Targets extends Pair {
  readonly urls: Readonly<Record<EndpointKind, string>>
}

/**
 * Starts a bare server and a two-node cluster. With `node`, suites connect to the first node, and the second must
 * replicate from it.
 * @param args further options of `allwrite up`
 */
export const startTargets = async (args: readonly string[] = []): Promise<Targets> => {
  const pair = await startPair({ nodes: 2, args })
  const { cluster } = pair
  return { ...pair, urls: { node: cluster.urlOf(1), cluster: cluster.url, pinned: cluster.pinnedUrl } }
}

/**
 * Returns the data and definitions, except those that the agent adds to a node's server (roles, an extension,
 * settings).
 */
const contentOf = (url: string): Promise<unknown> =>
  withClient(url, async (client) => {
    const {
      roles: _roles,
      extensions: _extensions,
      settings: _settings,
      members: _members,
      sequences = [],
      ...kinds
    } = await catalogs(client)
    // While a range is leased, the sequence's bounds are those of the range, and CYCLE is off (ADR 10).
    const withoutCycle = sequences.map((line) => line.replace(/ (-?\d+) [tf] (\d+)/, ' $1 $2'))
    return [await checksums(client), { ...kinds, sequences: withoutCycle }]
  })

/** Drops everything that a suite created, and leaves an empty schema `public`. */
export const cleanUp = (url: string): Promise<void> =>
  withClient(url, async (client) => {
    const { rows } = await client.query<{ name: string }>(
      `select quote_ident(nspname) as name from pg_namespace where nspname !~ '^pg_' and nspname not in ('information_schema', 'allwrite')`,
    )
    for (const { name } of rows) await client.query(`drop schema ${name} cascade`)
    await client.query('select lo_unlink(oid) from pg_largeobject_metadata')
    await client.query('create schema public; grant usage on schema public to public')
  })

/**
 * Enables cluster-wide read consistency for the cluster endpoint, where two connections of a test may use different
 * nodes. An application also needs this if it writes through one connection and reads back through another.
 */
const setConsistency = (url: string, door: EndpointKind): Promise<unknown> =>
  withClient(url, (client) =>
    client.query(
      `alter role current_user ${door === 'cluster' ? "set allwrite.consistency = 'cluster'" : 'reset all'}`,
    ),
  )

/**
 * The states of a node that is being rebuilt or whose processes have exited. Unresponsive and hung nodes are not
 * included, because a busy machine can cause that for seconds.
 */
export const failedNodeStates: ReadonlySet<string> = new Set(['inconsistent', 'joining', 'starting', 'down'])

/**
 * Removes the objects of earlier suites, runs a suite on both sides, and reruns the tests that differ. Then asserts
 * that the nodes are equal and stayed in service throughout, because a node that fails to apply a change rebuilds
 * itself.
 * @throws AssertionError if the nodes differ or one has left service
 */
export const runSuite = async (
  suite: Suite,
  targets: Targets,
  door: EndpointKind,
  differences: readonly KnownDifference[],
): Promise<Comparison> => {
  const known = differences.filter(({ at }) => at?.includes(door) ?? true)
  const urls = [targets.bare.url, targets.urls[door]] as const
  const dir = mkdtempSync(join(tmpdir(), `suite-${suite.name}-`))
  const onBoth = (only?: readonly string[]) =>
    Promise.all(
      urls.map(async (url, index) => new Map<string, Result>(await suite.run(url, join(dir, String(index)), only))),
    )
  try {
    const changes = targets.cluster.changes.length
    await setConsistency(targets.urls.node, door)
    await assertAllEqual(targets.cluster)
    await Promise.all(urls.map((url) => cleanUp(url)))
    const { setUp } = suite
    if (setUp !== undefined) await Promise.all(urls.map((url) => withClient(url, (client) => client.query(setUp))))
    const [bare = new Map<string, Result>(), cluster = new Map<string, Result>()] = await onBoth()
    for (let again = 0; again < rerunsMax; again++) {
      const { unexpected } = compare(suite.name, bare, cluster, known)
      if (unexpected.length === 0) break
      const [bareAgain, clusterAgain] = await onBoth(unexpected.map(({ test }) => test))
      const still = new Set(differencesOf(bareAgain ?? bare, clusterAgain ?? cluster).map(({ test }) => test))
      for (const { test } of unexpected.filter((difference) => !still.has(difference.test))) {
        const result = clusterAgain?.get(test)
        if (result) [bare, cluster].forEach((results) => results.set(test, result))
      }
    }
    await assertAllEqual(targets.cluster)
    await assertSameCatalogs(targets.cluster)
    const left = targets.cluster.changes.slice(changes).filter(({ state }) => failedNodeStates.has(state))
    assert.deepEqual(left, [], 'a node has left service')
    const comparison = compare(suite.name, bare, cluster, known)
    // Compare the contents only if no test differs, because a differing test is the more useful report.
    if (suite.sameContent && comparison.unexpected.length === 0)
      assert.deepEqual(await contentOf(targets.cluster.urlOf(2)), await contentOf(targets.bare.url))
    return comparison
  } finally {
    rmSync(dir, { recursive: true, force: true })
  }
}
