/**
 * Checks a B-tree index with amcheck: its structure, and that it has an entry for every row. Nodes are not compared.
 *
 * @module
 */
import pg from 'pg'
import { AllwriteError } from '../../../../core/errors.ts'
import type { ScanContext } from './source.ts'

/** Skips an index that has been dropped, or that is invalid on this node and therefore not used. */
const checkSql = `SELECT allwrite.bt_index_check(i.indexrelid, true) FROM pg_index i WHERE i.indexrelid = to_regclass($1) AND i.indisvalid`

/** Returns amcheck's description of the corruption, or null if there is none. */
export const checkIndex = async ({ snapshot, now, onChunk }: ScanContext, name: string): Promise<string | null> => {
  const begunMs = now()
  try {
    await snapshot.read(async (query) => {
      await query('SET LOCAL statement_timeout = 0; SET LOCAL transaction_read_only = on')
      return query(checkSql, [name])
    })
  } catch (error) {
    if (!(error instanceof pg.DatabaseError)) throw error
    if (error.code === 'XX001' || error.code === 'XX002') return error.message
    // With a context, the missing function is one that the index calls.
    if (error.code === '42883' && error.where === undefined)
      throw new AllwriteError('unsupported', 'the PostgreSQL binaries do not include amcheck')
    throw error
  }
  await onChunk(now() - begunMs, 1)
  return null
}
