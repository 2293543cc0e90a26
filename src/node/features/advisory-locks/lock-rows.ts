/**
 * Access to the replicated rows that record which nodes hold which advisory locks (features/advisory-locks/schema.sql),
 * and to the local holders in pg_locks.
 *
 * @module
 */
import {
  applyLockUpdate,
  removeDeadNode,
  freeLock,
  isFree,
  type LockState,
  type LockUpdate,
  type Strength,
} from './lock-state.ts'
import { isRolledBack, type InternalTransactions, type LeaseKind, type Query } from '../../feature-api.ts'

/** Identifies a lock as `space key`, with the values of pg_locks. See features/advisory-locks/schema.sql. */
export type LockId = string
export type LockStates = ReadonlyMap<LockId, LockState>

/** A backend that holds or waits for a lock on the local server. */
export interface LockUser {
  readonly pid: number
  readonly strength: Strength
  readonly waits: boolean
}

export interface LockRows {
  /** Returns the states of the given locks, and of the locks that this node holds and others wait for. */
  read(ids: readonly LockId[]): Promise<LockStates>
  /** Returns the states of all locks that have waiters. */
  readContended(): Promise<LockStates>
  /** Applies the moves in one transaction and returns the resulting states. */
  move(moves: ReadonlyMap<LockId, LockUpdate>): Promise<LockStates>
  /** Removes this node from all locks. */
  leave(): Promise<void>
  writeHeartbeat(): Promise<unknown>
  /** Returns the local backends that hold or wait for the given locks. */
  users(ids: readonly LockId[]): Promise<ReadonlyMap<LockId, readonly LockUser[]>>
  terminate(pid: number): Promise<unknown>
  /** Returns the given backends and all backends that block them, directly or indirectly. */
  withBlockers(pids: readonly number[]): Promise<ReadonlySet<number>>
}

/** The retry limit. Every failed attempt means that another node's attempt succeeded. */
const attemptsMax = 100

/** The table that records which nodes hold and wait for each advisory lock (features/advisory-locks/schema.sql). */
export const lockTable = 'allwrite.advisory_lock'

/** Matches the locks that node $1 holds or waits for. */
const concernsSql = `(state -> 'holders' @> to_jsonb($1::int4) OR state -> 'waiting' @> jsonb_build_array(jsonb_build_object('node', $1::int4)))`
export const hadLocksSql = `SELECT FROM ${lockTable} WHERE ${concernsSql} LIMIT 1`

const heartbeatSql = `INSERT INTO allwrite.lock_beat AS b VALUES ($1, 1) ON CONFLICT (node) DO UPDATE SET beats = b.beats + 1`

const stateSql = `SELECT space::text, key::text, state::text FROM ${lockTable}`
const someSql = `(space, key) IN (SELECT * FROM unnest($1::int2[], $2::int8[]))`

const usersSql = `SELECT l.objsubid::text AS space, ((l.classid::int8 << 32) | l.objid::int8)::text AS key, l.pid::text, l.mode, l.granted::text
  FROM pg_locks l JOIN unnest($1::int2[], $2::int8[]) wanted (space, key)
    ON l.objsubid = wanted.space AND ((l.classid::int8 << 32) | l.objid::int8) = wanted.key
 WHERE l.locktype = 'advisory' AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())`

const blockersSql = `WITH RECURSIVE behind (pid) AS (SELECT unnest($1::int4[]) UNION SELECT unnest(pg_blocking_pids(pid)) FROM behind)
  SELECT pid::text FROM behind`

const columnsOf = (ids: readonly LockId[]): [string[], string[]] => [
  ids.map((id) => id.slice(0, id.indexOf(' '))),
  ids.map((id) => id.slice(id.indexOf(' ') + 1)),
]

type Row = Readonly<Record<string, string | null>>
const idOf = (row: Row): LockId => `${row['space']} ${row['key']}`
const statesOf = (rows: readonly Row[]): Map<LockId, LockState> =>
  new Map(rows.map((row) => [idOf(row), JSON.parse(row['state'] ?? '') as LockState]))

/** Runs one statement in the current transaction. */
type Run = (sql: string, values: readonly unknown[]) => Promise<readonly Row[]>

/** A row was inserted after the transaction read the table. The transaction must read that state before changing it. */
class Overtaken extends Error {}

const write = async (run: Run, states: LockStates, found: LockStates): Promise<void> => {
  const gone = [...states].filter(([id, state]) => isFree(state) && found.has(id)).map(([id]) => id)
  if (gone.length > 0) await run(`DELETE FROM ${lockTable} WHERE ${someSql}`, columnsOf(gone))
  const kept = [...states].filter(([, state]) => !isFree(state))
  const put = async (sql: string, some: readonly (readonly [LockId, LockState])[]): Promise<void> => {
    if (some.length === 0) return
    const values = [some.map(([, state]) => JSON.stringify(state)), some.map(([, { waiting }]) => waiting.length > 0)]
    const rows = await run(sql, [...columnsOf(some.map(([id]) => id)), ...values])
    if (rows.length < some.length) throw new Overtaken()
  }
  const given = 'unnest($1::int2[], $2::int8[], $3::jsonb[], $4::bool[]) AS g (space, key, state, waited)'
  await put(
    `UPDATE ${lockTable} l SET state = g.state, waited = g.waited FROM ${given} WHERE (l.space, l.key) = (g.space, g.key) RETURNING 1`,
    kept.filter(([id]) => found.has(id)),
  )
  await put(
    `INSERT INTO ${lockTable} (space, key, state, waited) SELECT * FROM ${given} ON CONFLICT DO NOTHING RETURNING 1`,
    kept.filter(([id]) => !found.has(id)),
  )
}

/** Locks the rows that match `where`, and stores the states that `next` computes from them. */
const change = async (
  run: Run,
  where: string,
  values: readonly unknown[],
  next: (found: Map<LockId, LockState>) => LockStates,
): Promise<LockStates> => {
  const found = statesOf(await run(`${stateSql} WHERE ${where} FOR UPDATE`, values))
  const states = next(found)
  const changed = new Map([...states].filter(([id, state]) => state !== found.get(id)))
  if (changed.size > 0) await write(run, changed, found)
  return states
}

const removeNode = (run: Run, node: number): Promise<LockStates> =>
  change(
    run,
    concernsSql,
    [node],
    (found) => new Map([...found].map(([id, state]) => [id, removeDeadNode(state, node)])),
  )

/**
 * Selects the holders of the locks that node $1 waits for. The heartbeat includes the lock and its grant generation,
 * because a node that holds each grant only briefly writes no heartbeats.
 */
const awaitedHoldersSql = `SELECT h.node, concat_ws(' ', b.beats, l.space, l.key, l.state ->> 'turn') AS heartbeat
  FROM ${lockTable} l CROSS JOIN jsonb_array_elements_text(l.state -> 'holders') h (node)
  LEFT JOIN allwrite.lock_beat b ON b.node = h.node::int4
 WHERE l.waited AND l.state -> 'waiting' @> jsonb_build_array(jsonb_build_object('node', $1::int4)) AND h.node::int4 <> $1`

/** The leases of the locks that `waiter` waits for. If one expires, its holder loses all of its locks. */
export const lockLeases = (waiter: number): LeaseKind => ({
  table: lockTable,
  holdersSql: awaitedHoldersSql,
  missedMax: 12,
  async expire(runInTransaction, node, heartbeat) {
    const run: Run = async (sql, values) => (await runInTransaction(sql, [...values])).rows
    const awaited = await run(awaitedHoldersSql, [waiter])
    if (!awaited.some((row) => Number(row['node']) === node && row['heartbeat'] === heartbeat)) return
    // This write conflicts with a heartbeat that is still in flight.
    await run(heartbeatSql, [node])
    await removeNode(run, node)
  },
})

/**
 * Creates the accessor for the lock table.
 * @param query runs on a connection that nothing else blocks
 * @param internal runs transactions that can be cancelled
 */
export const createLockRows = (
  node: number,
  query: Query,
  internal: Pick<InternalTransactions, 'attempt'>,
): LockRows => {
  /**
   * Turns a retryable error into a lost attempt. PostgreSQL itself may abort a transaction that waits for the apply
   * worker.
   */
  const ended = (thrown: unknown): { readonly lost: true } => {
    if (!isRolledBack(thrown) && !(thrown instanceof Overtaken)) throw thrown
    return { lost: true }
  }
  const transaction = async <Result>(work: (run: Run) => Promise<Result>): Promise<Result> => {
    for (let i = 0; i < attemptsMax; i++) {
      const attempted = await internal
        .attempt((inTransaction) =>
          work(async (sql, values) => {
            const { rows } = await inTransaction((client) => client.query<Record<string, string>>(sql, [...values]))
            return rows
          }),
        )
        .catch(ended)
      if (!attempted.lost) return attempted.result
    }
    throw new Error('could not update advisory locks because of repeated conflicts with other nodes')
  }
  return {
    async read(ids) {
      const here = `waited AND state -> 'holders' @> to_jsonb($3::int4)`
      return statesOf(
        await query(`${stateSql} WHERE ${someSql} UNION ${stateSql} WHERE ${here}`, [...columnsOf(ids), node]),
      )
    },
    readContended: async () => statesOf(await query(`${stateSql} WHERE waited`)),
    move: (moves) =>
      transaction((run) =>
        change(
          run,
          someSql,
          columnsOf([...moves.keys()]),
          (found) => new Map([...moves].map(([id, move]) => [id, applyLockUpdate(found.get(id) ?? freeLock, move)])),
        ),
      ),
    leave: async () => void (await transaction((run) => removeNode(run, node))),
    writeHeartbeat: () => transaction((run) => run(heartbeatSql, [node])),
    async users(ids) {
      const users = new Map<LockId, LockUser[]>()
      for (const row of await query(usersSql, columnsOf(ids))) {
        const strength = row['mode'] === 'ShareLock' ? 'shared' : 'exclusive'
        const user: LockUser = { pid: Number(row['pid']), strength, waits: row['granted'] !== 'true' }
        const known = users.get(idOf(row))
        if (known) known.push(user)
        else users.set(idOf(row), [user])
      }
      return users
    },
    terminate: (pid) => query('SELECT pg_terminate_backend($1)::text', [pid]),
    async withBlockers(pids) {
      return new Set((await query(blockersSql, [[...pids]])).map((row) => Number(row['pid'])))
    },
  }
}
