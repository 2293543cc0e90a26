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
import { lockLeaseMs, orphanHolder, parkedHolder } from '../../../core/write-nodes.ts'
import {
  heartbeatMs,
  isRolledBack,
  type InternalTransactions,
  type KeyChanges,
  type LeaseKind,
  type Query,
} from '../../feature-api.ts'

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
  /** Returns the states of the locks that this node holds or waits for. */
  readOwn(): Promise<LockStates>
  /** Returns the states of all locks that have waiters. */
  readContended(): Promise<LockStates>
  /**
   * Applies the moves in one transaction and returns the resulting states.
   * @param seemFree true if this node knows of no row for any of the locks
   */
  move(moves: ReadonlyMap<LockId, LockUpdate>, seemFree: boolean): Promise<LockStates>
  /**
   * Changes the locks that list one of the connections, and returns their resulting states.
   * @param fence a node's fence key, which the same transaction changes
   */
  changeListed(
    connections: readonly string[],
    next: (id: LockId, state: LockState) => LockState,
    fence?: KeyChanges,
  ): Promise<LockStates>
  /** Removes this node from all locks. */
  leave(): Promise<void>
  writeHeartbeat(): Promise<unknown>
  /** Returns the local backends that hold or wait for the given locks. */
  users(ids: readonly LockId[]): Promise<ReadonlyMap<LockId, readonly LockUser[]>>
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

const listsSql = `EXISTS (SELECT FROM jsonb_array_elements(state -> 'listings') l WHERE l ->> 'connection' = ANY ($1))`

const wantedFromSql = (node: string): string =>
  `${stateSql} WHERE waited AND state -> 'holders' @> to_jsonb(${node}::int4)`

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
  new Map(rows.map((row) => [idOf(row), { ...freeLock, ...(JSON.parse(row['state'] ?? '') as Partial<LockState>) }]))

/** Runs one statement in the current transaction. */
type Run = (sql: string, values: readonly unknown[], name?: string) => Promise<readonly Row[]>

/** A row was inserted after the transaction read the table. The transaction must read that state before changing it. */
class Overtaken extends Error {}

const givenSql = 'unnest($1::int2[], $2::int8[], $3::jsonb[], $4::bool[]) AS g (space, key, state, waited)'
const updateSql = `UPDATE ${lockTable} l SET state = g.state, waited = g.waited FROM ${givenSql}
  WHERE (l.space, l.key) = (g.space, g.key)`
const insertSql = `INSERT INTO ${lockTable} (space, key, state, waited) SELECT * FROM ${givenSql}
  ON CONFLICT DO NOTHING RETURNING space::text, key::text, state::text`

type Entries = readonly (readonly [LockId, LockState])[]

const valuesOf = (entries: Entries): readonly unknown[] => [
  ...columnsOf(entries.map(([id]) => id)),
  entries.map(([, state]) => JSON.stringify(state)),
  entries.map(([, { waiting }]) => waiting.length > 0),
]

/** Returns the states that were inserted. The other locks already have a row. */
const insert = async (run: Run, entries: Entries): Promise<LockStates> =>
  statesOf(entries.length === 0 ? [] : await run(insertSql, valuesOf(entries), 'insert_locks'))

/** @param found the rows that the transaction has locked */
const write = async (run: Run, states: LockStates, found: LockStates): Promise<void> => {
  const gone = [...states].filter(([id, state]) => isFree(state) && found.has(id)).map(([id]) => id)
  if (gone.length > 0) await run(`DELETE FROM ${lockTable} WHERE ${someSql}`, columnsOf(gone))
  const kept = [...states].filter(([, state]) => !isFree(state))
  const [changed, added] = [kept.filter(([id]) => found.has(id)), kept.filter(([id]) => !found.has(id))]
  if (changed.length > 0) await run(updateSql, valuesOf(changed))
  if ((await insert(run, added)).size < added.length) throw new Overtaken()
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

const move = async (run: Run, moves: ReadonlyMap<LockId, LockUpdate>, seemFree: boolean): Promise<LockStates> => {
  const applied = (ids: readonly LockId[], found?: LockStates): Entries =>
    ids.map((id) => [id, applyLockUpdate(found?.get(id) ?? freeLock, moves.get(id)!)])
  const inserted = await insert(run, seemFree ? applied([...moves.keys()]).filter(([, state]) => !isFree(state)) : [])
  const rest = [...moves.keys()].filter((id) => !inserted.has(id))
  if (rest.length === 0) return inserted
  return new Map([
    ...inserted,
    ...(await change(run, someSql, columnsOf(rest), (found) => new Map(applied(rest, found)))),
  ])
}

/** Identifies one grant of a lock. */
const grantSql = `concat_ws(' ', space, key, state ->> 'turn')`

/** @param grants if given, the node loses only those */
const removeNode = (run: Run, node: number, grants?: readonly string[]): Promise<LockStates> =>
  change(
    run,
    `${concernsSql} AND ($2::text[] IS NULL OR ${grantSql} = ANY ($2))`,
    [node, grants ?? null],
    (found) => new Map([...found].map(([id, state]) => [id, removeDeadNode(state, node)])),
  )

/**
 * Selects the holders of the locks that node $1 waits for, and the parked and orphan holders. The heartbeat includes the lock and its grant
 * generation, because a node that holds each grant only briefly writes no heartbeats.
 */
const awaitedHoldersSql = `SELECT h.node, concat_ws(' ', b.beats, ${grantSql}) AS heartbeat,
       (SELECT string_agg(one ->> 'connection', ',') FROM jsonb_array_elements(l.state -> 'listings') one
         WHERE one ->> 'node' = h.node) AS connections
  FROM ${lockTable} l CROSS JOIN jsonb_array_elements_text(l.state -> 'holders') h (node)
  LEFT JOIN allwrite.lock_beat b ON b.node = h.node::int4 AND b.node > ${parkedHolder}
 WHERE h.node::int4 <= ${parkedHolder}
    OR l.waited AND l.state -> 'waiting' @> jsonb_build_array(jsonb_build_object('node', $1::int4)) AND h.node::int4 <> $1`

/**
 * The leases of the locks that `waiter` waits for. If one expires, its holder loses all of its locks. Each parked or orphaned lock has its
 * own. If the proxies of an orphaned lock have exited, no pool will park it, so its lease is short.
 */
export const lockLeases = (waiter: number, hasProxyExited: (connection: string) => boolean): LeaseKind => ({
  table: lockTable,
  holdersSql: awaitedHoldersSql,
  missedMax: (holder, { connections }) =>
    holder === orphanHolder && connections?.split(',').every(hasProxyExited) ? 1 : lockLeaseMs / heartbeatMs,
  async expire(runInTransaction, node, heartbeats) {
    const run: Run = async (sql, values) => (await runInTransaction(sql, [...values])).rows
    if (node <= parkedHolder) return void (await removeNode(run, node, heartbeats))
    const awaited = await run(awaitedHoldersSql, [waiter])
    const silent = new Set(heartbeats)
    if (!awaited.some((row) => Number(row['node']) === node && silent.has(row['heartbeat'] ?? ''))) return
    // This write conflicts with a heartbeat that is still in flight.
    await run(heartbeatSql, [node])
    await removeNode(run, node)
  },
})

/**
 * Turns a retryable error into a lost attempt. PostgreSQL itself may abort a transaction that waits for the apply
 * worker.
 */
const ended = (thrown: unknown): { readonly lost: true } => {
  if (!isRolledBack(thrown) && !(thrown instanceof Overtaken)) throw thrown
  return { lost: true }
}

/** @param fence a node's fence key, which the transaction changes */
const runTransaction = async <Result>(
  internal: Pick<InternalTransactions, 'attempt'>,
  work: (run: Run) => Promise<Result>,
  fence?: KeyChanges,
): Promise<Result> => {
  const conditions = fence && [{ keys: fence.changes, names: lockTable, refusal: () => undefined }]
  for (let i = 0; i < attemptsMax; i++) {
    const attempted = await internal
      .attempt(
        (inTransaction) =>
          work(async (text, values, name) => {
            const { rows } = await inTransaction((client) =>
              client.query<Record<string, string>>({ text, values: [...values], ...(name && { name }) }),
            )
            return rows
          }),
        conditions,
      )
      .catch(ended)
    if (!attempted.lost) return attempted.result
  }
  throw new Error('could not update advisory locks because of repeated conflicts with other nodes')
}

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
  const transaction = <Result>(work: (run: Run) => Promise<Result>, fence?: KeyChanges): Promise<Result> =>
    runTransaction(internal, work, fence)
  return {
    async read(ids) {
      // Each of this node's own moves causes a read without IDs.
      if (ids.length === 0) return statesOf(await query(wantedFromSql('$1'), [node], 'wanted_locks'))
      return statesOf(
        await query(`${stateSql} WHERE ${someSql} UNION ${wantedFromSql('$3')}`, [...columnsOf(ids), node]),
      )
    },
    readOwn: async () => statesOf(await query(`${stateSql} WHERE ${concernsSql}`, [node])),
    readContended: async () => statesOf(await query(`${stateSql} WHERE waited`)),
    move: (moves, seemFree) => transaction((run) => move(run, moves, seemFree)),
    changeListed: (connections, next, fence) =>
      transaction(
        (run) =>
          change(
            run,
            listsSql,
            [connections],
            (found) => new Map([...found].map(([id, state]) => [id, next(id, state)])),
          ),
        fence,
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
    async withBlockers(pids) {
      return new Set((await query(blockersSql, [[...pids]])).map((row) => Number(row['pid'])))
    },
  }
}
