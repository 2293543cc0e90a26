/**
 * Makes the cluster's large objects equal to the source's. Logical replication omits them, so the import compares them
 * and copies those that differ. It uses only the `lo_*` functions, because `pg_largeobject` needs a superuser.
 *
 * @module
 */
import { batchesOf, type Connection } from './connection.ts'
import { withoutTriggers } from './ledger.ts'
import { namesOf, type Move } from './plan.ts'

const pieceBytes = 4 * 2 ** 20
const objectsPerQuery = 1_000
const objectsPerTransaction = 100
const transactionBytesMax = 64 * 2 ** 20

interface LargeObject {
  readonly oid: number
  readonly digest: string
  readonly pieces: number
  /** The statements that set its owner, privileges and comment. */
  readonly sql: string
}

const describeSql = `
SELECT m.oid, content.*, concat_ws('; ', format('ALTER LARGE OBJECT %s OWNER TO %s', m.oid, m.lomowner::regrole),
         (SELECT string_agg(DISTINCT format('GRANT %s ON LARGE OBJECT %s TO %s%s', a.privilege_type, m.oid,
                   CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END,
                   CASE WHEN a.is_grantable THEN ' WITH GRANT OPTION' END) COLLATE "C", '; ')
            FROM aclexplode(m.lomacl) a WHERE a.grantee <> m.lomowner),
         format('COMMENT ON LARGE OBJECT %s IS ', m.oid) || quote_literal(obj_description(m.oid, 'pg_largeobject'))) AS sql
  FROM pg_largeobject_metadata m, LATERAL (
    WITH RECURSIVE piece (n, bytes, hash) AS (
      SELECT 0::bigint, ${pieceBytes}, ''::bytea
      UNION ALL SELECT n + 1, length(data), sha256(hash || data) FROM piece, lo_get(m.oid, n * ${pieceBytes}, ${pieceBytes}) data
                 WHERE bytes = ${pieceBytes})
    SELECT n::int AS pieces, encode(hash, 'hex') AS digest FROM piece ORDER BY n DESC LIMIT 1) content
 WHERE m.oid = ANY ($1::oid[])`

const describe = async (from: Connection, oids: readonly number[]): Promise<Map<number, LargeObject>> =>
  new Map((await from.query<LargeObject>(describeSql, [oids])).map((object) => [object.oid, object]))

/** Returns the lowest OIDs above `after` that either side has. */
async function nextOids({ source, target }: Move, after: number): Promise<number[]> {
  const sql = `SELECT oid FROM pg_largeobject_metadata WHERE oid > $1::oid ORDER BY oid LIMIT ${objectsPerQuery}`
  const oids = (await Promise.all([source, target].map((side) => namesOf(side, sql, [after])))).flat().map(Number)
  return [...new Set(oids)].toSorted((one, other) => one - other).slice(0, objectsPerQuery)
}

/** An interruption can leave an object incomplete. The next comparison finds it. */
const replace = (
  { source, target }: Move,
  oids: readonly number[],
  theirs: ReadonlyMap<number, LargeObject>,
): Promise<void> =>
  target.use(async (client) => {
    let bytes = 0
    await client.query(`BEGIN; ${withoutTriggers}`)
    await client.query('SELECT lo_unlink(oid) FROM pg_largeobject_metadata WHERE oid = ANY ($1::oid[])', [oids])
    for (const { oid, pieces, sql } of oids.flatMap((one) => theirs.get(one) ?? [])) {
      await client.query(`SELECT lo_create(${oid}); ${sql}`)
      for (let offset = 0; offset < pieces * pieceBytes; offset += pieceBytes) {
        const [piece] = await source.query<{ data: Buffer }>(
          `SELECT lo_get(oid, $2, ${pieceBytes}) AS data FROM pg_largeobject_metadata WHERE oid = $1`,
          [oid, offset],
        )
        if (piece === undefined) break
        await client.query('SELECT lo_put($1, $2, $3)', [oid, offset, piece.data])
        bytes += piece.data.length
        if (bytes < transactionBytesMax) continue
        await client.query('COMMIT')
        await client.query(`BEGIN; ${withoutTriggers}`)
        bytes = 0
      }
    }
    await client.query('COMMIT')
  })

/** Returns the number of objects that differed. */
export async function syncLargeObjects(move: Move): Promise<number> {
  let count = 0
  for (let oids = await nextOids(move, 0); oids.length > 0; oids = await nextOids(move, oids.at(-1) ?? 0)) {
    const [theirs, ours] = await Promise.all([describe(move.source, oids), describe(move.target, oids)])
    const differing = oids.filter((oid) => JSON.stringify(theirs.get(oid)) !== JSON.stringify(ours.get(oid)))
    for (const batch of batchesOf(differing, objectsPerTransaction)) await replace(move, batch, theirs)
    count += differing.length
    if (differing.length > 0) move.report(`copied large objects (${count})`)
  }
  return count
}
