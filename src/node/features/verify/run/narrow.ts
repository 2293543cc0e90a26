/**
 * Finds the rows in which nodes differ, with messages of bounded size. The nodes split the differing buckets until each is
 * a single hash, and then fetch the rows with those hashes. Each step scans the target again, under the same snapshot.
 *
 * @module
 */
import type { NodeId } from '../../../../core/ids.ts'
import type { Digest, RowDifference, Target } from '../messages.ts'
import { correctByKey, differingBuckets, subtract, type Side, type Sums } from './compare.ts'
import { resultsAt, splitResults, type Round } from './round.ts'

/** The bits of the first step. It has twice as many buckets as `rowsMax`, so that a larger difference shows at once. */
export const firstBits = 12
/** If more rows differ, only a sample is fetched, and the node is rebuilt. A changed row counts twice. */
const rowsMax = 2_000
const sampleBuckets = 100
/** The number of buckets that a step should return. */
const bucketsWanted = 16_384

export interface DifferingRows {
  readonly keys: readonly string[]
  between(wrong: NodeId, correct: NodeId): RowDifference | undefined
  /** Returns the nodes that are in the majority for every key. Returns none if the rows are only a sample. */
  correctByKey(nodeCount: number): readonly NodeId[]
}

const sumsOf = (digests: ReadonlyMap<NodeId, Digest>): Sums =>
  new Map([...digests].map(([node, { sums }]) => [node, sums ?? []]))

/**
 * Returns undefined if a node fails meanwhile.
 * @param digests the round's digests with {@link firstBits}, of the nodes to compare
 */
export const findDifferingRows = async (
  round: Round,
  target: Target,
  digests: ReadonlyMap<NodeId, Digest>,
): Promise<DifferingRows | undefined> => {
  const nodes = [...digests.keys()]
  let [sums, bits, isSample] = [sumsOf(digests), firstBits, false]
  let buckets: readonly string[]
  for (;;) {
    const differing = differingBuckets(sums)
    isSample ||= differing.size > rowsMax
    buckets = [...differing.keys()].slice(0, isSample ? sampleBuckets : rowsMax)
    if (bits === 64) break
    const within = { bits, buckets }
    const rows = buckets.reduce((sum, bucket) => sum + (differing.get(bucket) ?? 0), 0)
    bits = rows <= bucketsWanted ? 64 : Math.min(64, bits + Math.floor(Math.log2(bucketsWanted / buckets.length)))
    const results = await round.run('summarize', { targets: [target], bits, within }, { nodes })
    const { values } = splitResults(resultsAt(results, 0))
    if (values.size < nodes.length) return undefined
    sums = sumsOf(values)
  }
  const { values: fetched } = splitResults(
    await round.run('fetch', { target, hashes: buckets, copiesMax: copiesMaxOf(sums, buckets) }, { nodes }),
  )
  if (fetched.size < nodes.length) return undefined
  const sides = new Map(
    [...fetched].map(([node, rows]): [NodeId, Side] => [node, { ...rows, sums: sums.get(node) ?? [] }]),
  )
  return {
    keys: [...new Set([...fetched.values()].flatMap(({ rows }) => rows.map(({ key }) => key)))].toSorted(),
    between(wrong, correct) {
      const [one, other] = [sides.get(wrong), sides.get(correct)]
      return one && other && subtract(one, other, isSample ? 0 : rowsMax)
    },
    correctByKey: (nodeCount) => (isSample ? [] : correctByKey(sides, nodeCount)),
  }
}

/** Returns the most surplus copies that a node has of one row, or 1 if there are too many for a repair. */
const copiesMaxOf = (sums: Sums, hashes: readonly string[]): number => {
  const counts = [...sums.values()].map((own) => new Map(own.map(([hash, count]) => [hash, count])))
  const spreads = hashes.map((hash) => {
    const all = counts.map((own) => own.get(hash) ?? 0)
    return Math.max(...all) - Math.min(...all)
  })
  return spreads.reduce((sum, spread) => sum + spread, 0) > rowsMax ? 1 : Math.max(1, ...spreads)
}
