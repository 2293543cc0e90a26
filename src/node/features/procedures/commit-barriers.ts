/**
 * The agent's side of features/procedures/schema.sql: commit barriers (*gates*), which block a procedure's commits
 * until the journal has decided, and the creation of instrumented copies.
 *
 * Contract
 * 1. A barrier opens only for a certified commit, or when no backend can be waiting at it. A backend whose connection
 *    has closed keeps running until it checks for its client, and would otherwise commit an uncertified transaction.
 * 2. An open barrier is not a permission to commit, because all barriers open if the agent dies. After passing one, the
 *    backend checks for a permit, which is a lock that the agent holds.
 * 3. All procedures of a database share one connection, opened when the first one runs. No query on it ever blocks.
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
  /** Creates the instrumented copy of a procedure, or replaces it if its source differs. */
  createInstrumentedCopy(oid: string, source: string): Promise<void>
  /**
   * Makes this backend's commits wait at commit barriers, in transactions that it opens as
   * `allwrite.open_transaction()` does.
   */
  open(backendPid: number, pool: string): Promise<CommitBarriers>
}

/** The commit barriers of one command's transactions, which are numbered from 1 (features/procedures/schema.sql). */
export interface CommitBarriers {
  /**
   * The unguessable prefix of the backend's notices. With a transaction's number, it forms that transaction's capture
   * nonce.
   */
  readonly token: string
  /** Lets a transaction proceed to its capture. */
  allowCapture(number: number): Promise<void>
  /** Lets a transaction commit. */
  allowCommit(number: number): Promise<void>
  /**
   * Terminates the backend, which may still be running after its connection has closed. Resolves when it has exited and
   * released its locks.
   */
  end(): Promise<void>
  /** Releases the barriers once no transaction waits at them: the command has completed, or the backend has exited. */
  close(): Promise<void>
}

const openSql = `INSERT INTO allwrite.procedure (pid, token, pool, backend_start)
  SELECT a.pid, $2, $3, a.backend_start FROM pg_stat_get_activity($1::int4) a
  ON CONFLICT (pid) DO UPDATE SET token = excluded.token, pool = excluded.pool, backend_start = excluded.backend_start, number = 0, xid = NULL`

/** Terminates the backend. Returns no row if it has already exited, even if another backend now has its pid. */
const endSql = `SELECT pg_terminate_backend(a.pid)::text AS sent FROM allwrite.procedure p, pg_stat_get_activity(p.pid) a
  WHERE p.token = $1 AND a.backend_start = p.backend_start`

/** The interval for polling whether a backend has exited, in ms. */
const endingMs = 10

export const createCommitBarriers = (connect: () => Promise<Query>): ProcedureServices => {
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
    async createInstrumentedCopy(oid, source) {
      await ask('SELECT allwrite.make_twin($1::oid, $2)::text', [oid, source])
    },
    async open(backendPid, pool) {
      const token = randomBytes(12).toString('hex')
      /** The locks that the agent holds, named like `commit 3`. */
      const held = new Set<string>()
      const shut = async (number: number): Promise<void> => {
        if (held.has(`commit ${number}`)) return
        held.add(`capture ${number}`).add(`commit ${number}`)
        await ask('SELECT allwrite.shut_gates($1, $2::int4)::text', [token, number])
      }
      const giveUp = async (lock: string): Promise<void> => {
        if (held.delete(lock)) await ask('SELECT allwrite.open_gate($1, $2)::text', [token, lock])
      }
      await ask(openSql, [backendPid, token, pool])
      await shut(1)
      const barriers: CommitBarriers = {
        token,
        async allowCapture(number) {
          await shut(number + 1)
          await giveUp(`permit ${number - 1}`)
          await giveUp(`capture ${number}`)
        },
        async allowCommit(number) {
          held.add(`permit ${number}`)
          await ask('SELECT allwrite.permit_commit($1, $2::int4)::text', [token, number])
          await giveUp(`commit ${number}`)
        },
        async end() {
          while ((await ask(endSql, [token])).length > 0) await new Promise((resolve) => setTimeout(resolve, endingMs))
        },
        async close() {
          for (const lock of held) await giveUp(lock)
          await ask('DELETE FROM allwrite.procedure WHERE token = $1', [token])
        },
      }
      return barriers
    },
  }
}
