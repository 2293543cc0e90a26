/**
 * Translates the OIDs in another node's locks. An object usually has the same OID on all nodes, but not always (catalog/sql/ddl/oids.sql). The other node
 * therefore sends each object's name, and the reading node looks the name up.
 *
 * Names can be resolved only inside a database, so this covers the reader's database and roles. The reader cannot resolve other OIDs either.
 *
 * @module
 */
import type { Query } from '../../feature-api.ts'
import type { Lock } from './snapshot.ts'

/** The OID of pg_class, which is the catalog of every locked relation. */
const relationClass = '1259'
/** PostgreSQL's FirstNormalObjectId. Lower OIDs are the same on all nodes. */
const userOidMin = 16384

/** Maps `class oid` to the object's qualified name, or to null if the object is temporary or uncommitted. */
export type ObjectNames = Readonly<Record<string, string | null>>

const objectOf = (lock: Lock): string | undefined => {
  const [catalog, oid] = lock.locktype === 'object' ? [lock.classid, lock.objid] : [relationClass, lock.relation]
  return Number(oid) >= userOidMin ? `${catalog} ${oid}` : undefined
}

const isResolvable = ({ database }: Lock, datid: string): boolean => database === datid || database === '0'

const objectSql = `split_part(object, ' ', 1)::oid, split_part(object, ' ', 2)::oid`

/** Returns the names of the locked objects. `query` runs in the database with the OID `datid`. */
export const nameObjects = async (query: Query, datid: string, locks: readonly Lock[]): Promise<ObjectNames> => {
  const objects = new Set(locks.flatMap((lock) => (isResolvable(lock, datid) ? (objectOf(lock) ?? []) : [])))
  if (objects.size === 0) return {}
  const sql = `SELECT object, allwrite.object_name(${objectSql}) AS name FROM unnest($1::text[]) object`
  const rows = await query(sql, [[...objects]])
  return Object.fromEntries(rows.map(({ object, name }) => [String(object), name ?? null]))
}

/** Replaces the OIDs in another node's locks with the local ones. `query` runs in the database with the OID `datid`. */
export const localizeLocks = async (
  query: Query,
  datid: string,
  locks: readonly Lock[],
  names: ObjectNames,
): Promise<readonly Lock[]> => {
  if (Object.keys(names).length === 0) return locks
  const sql = `SELECT object, allwrite.object_id(${objectSql}, name)::text AS oid FROM json_each_text($1) AS named (object, name)`
  const local = new Map((await query(sql, [JSON.stringify(names)])).map(({ object, oid }) => [object, oid ?? null]))
  return locks.map((lock) => {
    const oid = isResolvable(lock, datid) ? local.get(objectOf(lock)) : undefined
    if (oid === undefined) return lock
    return lock.locktype === 'object' ? { ...lock, objid: oid } : { ...lock, relation: oid }
  })
}
