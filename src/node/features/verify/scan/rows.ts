/**
 * Summarizes the rows of a source by their hashes, and fetches rows by hash.
 *
 * A bucket has the count and the sum of its rows' hashes. A sum does not depend on the order of the rows. Unlike XOR, it
 * does not cancel pairs of equal rows.
 *
 * @module
 */
import { AllwriteError } from '../../../../core/errors.ts'
import type { BucketSum, Buckets, Row, Rows } from '../messages.ts'
import { columnOf, hashOf, type Source } from './source.ts'

/** The limits on the size of a result. The coordinator asks for far fewer buckets. */
const bucketsMax = 65_536
const valueBytesMax = 4 * 1024 * 1024
const keyLengthMax = 200

const bucketOf = (hash: string, bits: number): string =>
  `(${hash} & (${BigInt.asIntN(64, 2n ** BigInt(bits) - 1n)})::int8)`
const int8Array = (numbers: readonly string[]): string => `'{${numbers.map(BigInt).join(',')}}'::int8[]`
const textOf = (column: string): string =>
  `CASE WHEN num_nulls(${columnOf(column)}) = 0 THEN concat(${columnOf(column)}) END COLLATE "C"`

/** Returns the sums of the buckets that have rows. @param within if given, only the rows of these buckets count */
export const summarize = async (source: Source, bits: number, within?: Buckets): Promise<readonly BucketSum[]> => {
  const filter =
    within === undefined ? '' : `WHERE ${bucketOf('hash', within.bits)} = ANY (${int8Array(within.buckets)})`
  // OFFSET 0 keeps the planner from computing the hash once for each reference to it.
  const queryOf = (from: string): string => `SELECT string_agg(concat_ws(' ', bucket, count, sum), ',') FROM (
    SELECT ${bits === 0 ? '0' : bucketOf('hash', bits)} AS bucket, count(*), sum(hash)
      FROM (SELECT ${hashOf(source.columns)} AS hash FROM ${from} OFFSET 0) h ${filter} GROUP BY 1) b`
  const totals = new Map<string, { count: number; sum: bigint }>()
  for await (const chunk of source.chunks(queryOf)) {
    for (const line of chunk?.split(',') ?? []) {
      const [bucket = '', count = '', sum = ''] = line.split(' ')
      const total = totals.get(bucket) ?? { count: 0, sum: 0n }
      totals.set(bucket, { count: total.count + Number(count), sum: BigInt.asUintN(64, total.sum + BigInt(sum)) })
    }
    if (totals.size > bucketsMax) throw new AllwriteError('too_large', 'too many rows differ')
  }
  return [...totals]
    .map(([bucket, { count, sum }]): BucketSum => [bucket, count, String(sum)])
    .toSorted(([one], [other]) => (one < other ? -1 : 1))
}

/** Returns one row for each of the hashes that the source has, with the locations of at most `copiesMax` copies. */
export const fetchRows = async (source: Source, hashes: readonly string[], copiesMax: number): Promise<Rows> => {
  const { columns, key } = source
  const rows = new Map<string, Row>()
  let bytesLeft = valueBytesMax
  const queryOf = (from: string): string => `SELECT json_agg(json_build_object(
      'hash', hash::text, 'key', key, 'ctids', ctids, 'values', CASE WHEN bytes <= ${bytesLeft} THEN "values" END))::text
    FROM (SELECT *, sum(octet_length("values"::text)) OVER (ORDER BY hash) AS bytes FROM (
      SELECT hash, min(key) AS key, min("values") AS "values", (array_agg(ctid))[:${Math.trunc(copiesMax)}] AS ctids FROM (
        SELECT ${hashOf(columns)} AS hash, t.ctid, ARRAY[${columns.map(textOf).join(', ')}]::text[] AS "values",
               left(concat(ROW(${key.map(columnOf).join(', ')})), ${keyLengthMax}) COLLATE "C" AS key
          FROM ${from} WHERE ${hashOf(columns)} = ANY (${int8Array(hashes)})) r GROUP BY hash) g) s`
  for await (const chunk of source.chunks(queryOf)) {
    for (const row of JSON.parse(chunk ?? '[]') as readonly Row[]) {
      const known = rows.get(row.hash)
      if (known === undefined) bytesLeft -= Buffer.byteLength(JSON.stringify(row.values))
      const ctids = [...(known?.ctids ?? []), ...row.ctids].slice(0, copiesMax)
      rows.set(row.hash, { ...(known ?? row), key: `(${key.join(', ')})=${row.key}`, ctids })
    }
  }
  return { columns, rows: [...rows.values()] }
}
