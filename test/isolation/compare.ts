/**
 * Runs one isolation spec on a bare PostgreSQL and through the cluster endpoint. After each
 * permutation, compares the output and the table contents. All nodes of the cluster must also be equal at that point.
 *
 * @module
 */
import { isDeepStrictEqual } from 'node:util'
import { checksums, type Checksums } from '#testing/equality.ts'
import type { Targets } from '../suites/targets.ts'
import type { KnownDifference } from './differences.ts'
import type { Spec } from './spec.ts'
import { Connections, runSpec, type ContentOf } from './tester.ts'

/**
 * The number of times that a differing permutation is rerun. A slow step can briefly look like one that waits for a
 * lock.
 */
const againMax = 2

/** Returns true if a line that appears only in the cluster's output matches the known reason. */
const isExplained = ({ bare, cluster }: Difference, known: KnownDifference | undefined): boolean =>
  known !== undefined && cluster.some((line) => known.shows.test(line) && !bare.includes(line))

export interface Difference {
  readonly bare: readonly string[]
  readonly cluster: readonly string[]
}

export interface Compared {
  /** The permutations that differ for the known reason, or on every attempt. */
  readonly different: readonly Difference[]
  /** Failures regardless of the output: nodes whose contents differ. */
  readonly faults: readonly string[]
}

const linesOf = (tables: Checksums): readonly string[] =>
  Object.entries(tables).map(([name, content]) => `table ${name}: ${content}`)

export const compareSpec = async (
  spec: Spec,
  known: KnownDifference | undefined,
  { bare, cluster }: Targets,
): Promise<Compared> => {
  const faults: string[] = []
  await using connections = new Connections()
  const tablesOf = async (url: string): Promise<Checksums> => {
    const client = await connections.get(url)
    // This is an Allwrite setting. A bare server accepts it as a custom one.
    await client.query("set allwrite.consistency = 'cluster'")
    return checksums(client)
  }
  const bareContent: ContentOf = async () => linesOf(await tablesOf(bare.url))
  const clusterContent: ContentOf = async () => {
    const [first = {}, ...others] = await Promise.all(cluster.nodes.map(({ url }) => tablesOf(url)))
    for (const other of others)
      if (!isDeepStrictEqual(first, other))
        faults.push(`the nodes differ: ${linesOf(first).join(', ')}; ${linesOf(other).join(', ')}`)
    return linesOf(first)
  }
  let { permutations } = spec
  const explained: Difference[] = []
  let different: Difference[] = []
  for (let attempt = 0; attempt <= againMax && permutations.length > 0; attempt++) {
    const [expected, printed] = await Promise.all([
      runSpec({ ...spec, permutations }, () => bare.url, bareContent),
      runSpec({ ...spec, permutations }, () => cluster.url, clusterContent),
    ])
    different = []
    permutations = permutations.filter((_, index) => {
      const pair = { bare: expected[index] ?? [], cluster: printed[index] ?? [] }
      const same = isDeepStrictEqual(pair.bare, pair.cluster)
      if (same) return false
      const isKnown = isExplained(pair, known)
      ;(isKnown ? explained : different).push(pair)
      return !isKnown
    })
  }
  return { different: [...explained, ...different], faults }
}

/** Returns the differences that the known reason does not explain. */
export const unexpected = (
  different: readonly Difference[],
  known: KnownDifference | undefined,
): readonly Difference[] => different.filter((each) => !isExplained(each, known))
