/**
 * What the agent does for procedures on a connection of its own: it registers the backends that run them, and creates instrumented
 * copies (procedures.sql). All procedures of a database share that connection, and no query on it waits for long.
 *
 * @module
 */
import { randomBytes } from 'node:crypto'
import { AllwriteError } from '../../../core/errors.ts'
import type { Query } from '../../util/query.ts'

/**
 * The services needed to run a procedure that ends its own transactions (procedure.ts). All reject if the server is
 * unreachable.
 */
export interface ProcedureServices {
  /** Creates or replaces an instrumented copy. Returns false if an open transaction has locked the previous one. */
  renewCopy(copy: InstrumentedCopy): Promise<boolean>
  /** Returns true if these are the latest committed versions (`xmin`) of the procedures. */
  areCurrent(procedures: readonly { readonly oid: string; readonly version: string }[]): Promise<boolean>
  /** Makes this backend's commits pause, in the transactions that it opens with `allwrite.open_transaction()`. */
  register(backendPid: number, pool: string): Promise<Registration>
}

export interface InstrumentedCopy {
  /** The OID and the digest of the original. */
  readonly oid: string
  readonly digest: string
  readonly schema: string
  /** Null for a wrapper. */
  readonly source: string | null
}

/** The registration of one command. Its transactions are numbered from 1. */
export interface Registration {
  /**
   * The unguessable prefix of the backend's notices. With a transaction's number, it forms that transaction's capture
   * nonce.
   */
  readonly token: string
  /**
   * Terminates the backend, which may still be running after its connection has closed. Resolves when it has exited and
   * released its locks.
   */
  end(): Promise<void>
  /** Call it when the command has completed, or the backend has exited. */
  close(): Promise<void>
}

const openSql = `INSERT INTO allwrite.procedure (pid, token, pool, backend_start)
  SELECT a.pid, $2, $3, a.backend_start FROM pg_stat_get_activity($1::int4) a
  ON CONFLICT (pid) DO UPDATE SET token = excluded.token, pool = excluded.pool, backend_start = excluded.backend_start, number = 0, xid = NULL,
    registered = excluded.registered`

/** Terminates the backend. Returns no row if it has already exited, even if another backend now has its pid. */
const endSql = `SELECT pg_terminate_backend(a.pid)::text AS sent FROM allwrite.procedure p, pg_stat_get_activity(p.pid) a
  WHERE p.token = $1 AND a.backend_start = p.backend_start`

const outdatedSql = `SELECT seen.oid::text FROM json_to_recordset($1::text::json) seen (oid oid, version xid)
  WHERE NOT EXISTS (SELECT FROM pg_proc p WHERE p.oid = seen.oid AND p.xmin = seen.version)`

/** The interval for polling whether a backend has exited, in ms. */
const endingMs = 10

export const createProcedureServices = (connect: () => Promise<Query>): ProcedureServices => {
  let connection: Promise<Query> | undefined
  /** Runs a query. It fails only if the server stops, which ends the sessions too. */
  const ask: Query = async (sql, values) => {
    connection ??= connect()
    try {
      return await (
        await connection
      )(sql, values)
    } catch (thrown) {
      const message = 'terminating connection because the node lost its connection to PostgreSQL'
      throw new AllwriteError('unavailable', message, { sqlState: '57P01', cause: thrown })
    }
  }
  return {
    async renewCopy({ oid, schema, source, digest }) {
      const sql = "SELECT 'renewed' WHERE allwrite.renew_copy($1::oid, $2::name, $3, $4)"
      return (await ask(sql, [oid, schema, source, digest])).length > 0
    },
    async areCurrent(procedures) {
      return (await ask(outdatedSql, [JSON.stringify(procedures, ['oid', 'version'])])).length === 0
    },
    async register(backendPid, pool) {
      const token = randomBytes(12).toString('hex')
      await ask(openSql, [backendPid, token, pool])
      return {
        token,
        async end() {
          while ((await ask(endSql, [token])).length > 0) await new Promise((resolve) => setTimeout(resolve, endingMs))
        },
        async close() {
          await ask('DELETE FROM allwrite.procedure WHERE token = $1', [token])
        },
      }
    },
  }
}
