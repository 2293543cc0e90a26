/**
 * Applies a publisher's transactions (ADR 41). Each is applied in a certified transaction that also records the
 * subscription's progress. It is therefore applied exactly once, whichever node applies it and however often the runner
 * restarts.
 *
 * Failure: an error that would stop PostgreSQL's apply worker is thrown, and the transaction has no effect. {@link
 * RestartStream} means that the runner must restart from the publisher's slot.
 *
 * @module
 */
import type pg from 'pg'
import { AllwriteError } from '../../../core/errors.ts'
import { formatLsn, parseLsn } from '../../../core/ids.ts'
import {
  commitLsnOfBegin,
  endLsnOfCommit,
  MessageType,
  parseRelation,
  parseRowChange,
  parseTruncate,
  type Relation,
  type RowChange,
} from '../../../wire/pgoutput/messages.ts'
import { postgresError, tableOf, type InternalTransactions, type InTransaction } from '../../feature-api.ts'
import type { SubscriptionFacts } from './contract.ts'
import type { ChangeStream, StreamItem } from './publisher.ts'
import { createRowWriter, type RowWriter } from './row-writer.ts'
import { findTarget, type TablePrivilege, type Target } from './target.ts'

/**
 * The size in bytes up to which a publisher's transaction is buffered until it commits here, so that it can be retried
 * after a conflict.
 */
const keptBytesMax = 4 * 1024 * 1024
/** Limits for combining transactions that have already arrived into one local transaction. */
const togetherMax = 500
const togetherBytesMax = 1024 * 1024
/** How many conflicts a transaction may lose before the error is reported. */
const losesMax = 100

/**
 * The stream must be restarted, because another node has advanced further or the received changes cannot be replayed.
 */
export class RestartStream extends Error {}

export interface SubscriptionContext {
  readonly facts: SubscriptionFacts
  readonly node: number
  readonly client: pg.Client
  readonly transactions: InternalTransactions
  /** Returns the catalog version. Cached table metadata is valid while it is unchanged. */
  readonly catalogState: () => number
  /** Resolves when this node has applied everything that was committed on any node. */
  readonly catchUp: () => Promise<void>
  readonly log: { info(fields: object, message: string): void }
}

/** Maps `schema.name` to the publisher's LSN from which commits are not included in the table's copy. */
export type CopiedTables = ReadonlyMap<string, bigint>

/**
 * Checks that the subscription still matches this runner's definition. A copy based on outdated publications would have
 * the wrong contents.
 * @throws RestartStream if the subscription has changed
 */
export const assertCurrent = async (client: pg.Client, facts: SubscriptionFacts): Promise<void> => {
  const { rows } = await client.query<{ facts: string | null }>(
    'SELECT allwrite.subscription_facts($1)::text AS facts',
    [facts.name],
  )
  const now: unknown = JSON.parse(rows[0]?.facts ?? 'null')
  if (JSON.stringify(now) !== JSON.stringify(facts)) throw new RestartStream('the subscription was changed')
}

/**
 * `asReplica` disables ordinary triggers and foreign keys, as in PostgreSQL's apply worker. `asOrigin` restores the
 * value that capture requires.
 */
export const asReplica = 'SET LOCAL session_replication_role = replica'
export const asOrigin = 'SET LOCAL session_replication_role = origin'

/** A change stream that can replay the items that have not been committed here yet. */
export interface Replay {
  next(): Promise<StreamItem>
  /**
   * Reads ahead until an item satisfies `isEnd` or the buffer limit is reached. The applier then holds no locks while a
   * publisher pauses in the middle of a transaction, unless the transaction is large.
   */
  readAhead(isEnd: (item: StreamItem) => boolean): Promise<void>
  /** Whether the next item is available without waiting. */
  readonly ready: boolean
  /** The number of bytes read since {@link settle}. */
  readonly bytes: number
  /** Makes the next call to `next` return the last item again. */
  unread(): void
  /** Discards the items read so far. */
  settle(): void
  /**
   * Replays the items read since the last `settle`.
   * @throws RestartStream if they were too large to buffer
   */
  rewind(): void
}

export const createReplay = (stream: Pick<ChangeStream, 'next' | 'ready'>): Replay => {
  /** The buffered items, of which the first `at` have been read. */
  let kept: StreamItem[] = []
  let at = 0
  let bytes = 0
  let whole = true
  let last: StreamItem | undefined
  let again = false

  const read = async (): Promise<StreamItem> => {
    const known = kept[at]
    const item = known ?? (await stream.next())
    if (item.kind === 'change') bytes += item.bytes.length
    if (whole && (known !== undefined || bytes <= keptBytesMax)) {
      if (known === undefined) kept.push(item)
      at += 1
    } else {
      whole = false
      kept = []
      at = 0
    }
    return item
  }

  return {
    async next() {
      if (!again || last === undefined) last = await read()
      again = false
      return last
    },
    async readAhead(isEnd) {
      let ahead = bytes
      for (let i = at; whole && ahead <= keptBytesMax / 2; i++) {
        const item = (kept[i] ??= await stream.next())
        if (isEnd(item)) return
        if (item.kind === 'change') ahead += item.bytes.length
      }
    },
    get ready() {
      return again || at < kept.length || stream.ready
    },
    get bytes() {
      return bytes
    },
    unread() {
      again = true
    },
    settle() {
      kept = kept.slice(at)
      at = bytes = 0
      whole = true
    },
    rewind() {
      if (!whole) throw new RestartStream('a large publisher transaction lost a conflict with a cluster transaction')
      at = bytes = 0
      again = false
    },
  }
}

const isTransient = (error: unknown): boolean =>
  ['40001', '40P01'].includes(String((error as { code?: unknown } | undefined)?.code))

export interface Applier {
  /**
   * Applies the transaction that this Begin message starts. Resolves with the LSN up to which the stream can be
   * confirmed.
   */
  transaction(begin: Buffer): Promise<bigint>
}

export const createApplier = (
  context: SubscriptionContext,
  replay: Replay,
  copied: CopiedTables,
  start: bigint,
): Applier => {
  const { facts, client, transactions } = context
  const relations = new Map<number, Relation>()
  const targets = new Map<string, Target>()
  let targetsState = -1
  let progress = start
  /** The number of upcoming transactions to apply individually, because they failed as a batch. */
  let alone = 0
  let skipTo = facts.skipLsn === null ? undefined : parseLsn(facts.skipLsn)

  const relationAt = (id: number): Relation => {
    const relation = relations.get(id)
    if (relation === undefined)
      throw new AllwriteError('protocol', `publisher sent no Relation message for relation ${id}`)
    return relation
  }

  const targetOf = async (rows: RowWriter, id: number, right: TablePrivilege): Promise<Target> => {
    if (targetsState !== context.catalogState()) {
      targets.clear()
      targetsState = context.catalogState()
    }
    const key = `${id} ${right}`
    const known = targets.get(key)
    if (known !== undefined) return known
    await rows.flush()
    const found = await findTarget(
      client,
      relationAt(id),
      facts,
      right === 'UPDATE' || right === 'DELETE' ? [right, 'SELECT'] : [right],
    )
    targets.set(key, found)
    return found
  }

  /**
   * Whether a change must be applied. False if the table's copy already includes it, or if the subscription does not
   * have the table.
   */
  const concerns = (id: number, commit: bigint): boolean => {
    const { schema, name } = relationAt(id)
    const from = copied.get(`${schema}.${name}`)
    return from !== undefined && from <= commit
  }

  const truncate = async (inOpen: InTransaction, rows: RowWriter, message: Buffer, commit: bigint): Promise<void> => {
    await rows.flush()
    const { relations: ids, restartIdentity } = parseTruncate(message)
    const named: string[] = []
    for (const id of ids.filter((one) => concerns(one, commit))) {
      const { relation, scope } = await targetOf(rows, id, 'TRUNCATE')
      named.push(scope + tableOf(relation))
    }
    if (named.length === 0) return
    // For clients, a trigger waits for decoding (catalog/sql/ddl/ddl.sql), but it does not fire here.
    await inOpen((open) => open.query('SELECT allwrite.await_decoding()'))
    await inOpen((open) => open.query(`TRUNCATE ${named.join(', ')}${restartIdentity ? ' RESTART IDENTITY' : ''}`))
    if (restartIdentity) await inOpen((open) => open.query('SELECT allwrite.truncate_restarted()'))
  }

  const rights: Readonly<Record<string, TablePrivilege>> = { insert: 'INSERT', update: 'UPDATE', delete: 'DELETE' }

  const changeRow = async (rows: RowWriter, message: Buffer): Promise<void> => {
    const change = parseRowChange(message)
    await rows.write(
      await targetOf(rows, message.readUInt32BE(1), rights[change.kind] ?? 'INSERT'),
      change,
      message.length,
    )
  }

  const onMissingRow = ({ relation }: Target, { kind }: RowChange): void =>
    context.log.info(
      { subscription: facts.name, table: `${relation.schema}.${relation.name}`, change: kind },
      'subscription skipped a change because the target row does not exist',
    )

  const isChange = (type: number | undefined): boolean =>
    type === MessageType.insert ||
    type === MessageType.update ||
    type === MessageType.delete ||
    type === MessageType.truncate

  /** Records a Relation message. Returns true for a change that must be applied. */
  const isOurs = (message: Buffer, commit: bigint): boolean => {
    if (message[0] === MessageType.relation) {
      const id = message.readUInt32BE(1)
      relations.set(id, parseRelation(Buffer.from(message.subarray(5))))
      targets.clear()
    }
    if (!isChange(message[0])) return false
    if (message[0] !== MessageType.truncate) return concerns(message.readUInt32BE(1), commit)
    return parseTruncate(message).relations.some((id) => concerns(id, commit))
  }

  const nextMessage = async (): Promise<Buffer> => {
    for (;;) {
      const item = await replay.next()
      if (item.kind === 'change') return item.bytes
    }
  }

  /** Applies changes up to the end of the transaction, and returns its end LSN. */
  const changes = async (inOpen: InTransaction, rows: RowWriter, commit: bigint): Promise<bigint> => {
    for (;;) {
      const message = await nextMessage()
      if (message[0] === MessageType.commit) return endLsnOfCommit(message)
      if (!isOurs(message, commit)) continue
      if (message[0] === MessageType.truncate) await truncate(inOpen, rows, message, commit)
      else await changeRow(rows, message)
    }
  }

  /** Returns the commit LSN of the next transaction if its Begin message has already arrived. */
  const nextBegin = async (): Promise<bigint | undefined> => {
    while (replay.ready && replay.bytes < togetherBytesMax) {
      const item = await replay.next()
      if (item.kind === 'keepalive') continue
      if (item.bytes[0] === MessageType.begin) return commitLsnOfBegin(item.bytes)
      replay.unread()
      return undefined
    }
    return undefined
  }

  const moveOn = async (inOpen: InTransaction, end: bigint): Promise<void> => {
    const { rowCount } = await inOpen((open) =>
      open.query(
        `UPDATE allwrite.subscription_progress SET lsn = $1, node = $2, error = NULL, error_at = NULL WHERE id = $3 AND lsn = $4`,
        [formatLsn(end), context.node, facts.id, formatLsn(progress)],
      ),
    )
    if (rowCount !== 1) throw new RestartStream('another node has already advanced the subscription')
  }

  /**
   * Makes one attempt to apply up to `most` transactions.
   * @returns the attempt, which yields the end LSN of the last transaction, and the number of transactions
   */
  const applyOnce = (first: bigint, most: number) => {
    let count = 0
    const attempt = transactions.attempt(async (inOpen) => {
      await inOpen((open) => open.query(asReplica))
      await using rows = createRowWriter({ inOpen, catchUp: context.catchUp, onMissingRow })
      let commit: bigint | undefined = first
      let end = progress
      while (commit !== undefined) {
        count += 1
        end = await changes(inOpen, rows, commit)
        commit = count < most ? await nextBegin() : undefined
      }
      await rows.flush()
      await moveOn(inOpen, end)
      await inOpen((open) => open.query(asOrigin))
      return end
    })
    return { attempt, count: () => count }
  }

  /** Skips irrelevant changes. Returns the transaction's end LSN if it has no others. */
  const skim = async (commit: bigint, all: boolean): Promise<bigint | undefined> => {
    for (;;) {
      const message = await nextMessage()
      if (message[0] === MessageType.commit) return endLsnOfCommit(message)
      if (!isOurs(message, commit) || all) continue
      replay.unread()
      return undefined
    }
  }

  const apply = async (commit: bigint): Promise<bigint> => {
    for (let tries = 1; ; tries++) {
      await replay.readAhead((item) => item.kind === 'change' && item.bytes[0] === MessageType.commit)
      const most = alone > 0 || skipTo !== undefined ? 1 : togetherMax
      const { attempt, count } = applyOnce(commit, most)
      let failed: unknown
      const attempted = await attempt.catch((error: unknown) => {
        failed = error
        return { lost: true } as const
      })
      if (!attempted.lost) {
        alone = Math.max(0, alone - 1)
        return attempted.result
      }
      // If a batch fails, retry its transactions individually to find the one that causes the error.
      if (failed !== undefined && (failed instanceof RestartStream || (count() <= 1 && !isTransient(failed))))
        throw failed
      if (tries >= losesMax) throw new AllwriteError('conflict', 'could not serialize access due to concurrent update')
      alone = count()
      replay.rewind()
    }
  }

  /** Skips the transaction that ALTER SUBSCRIPTION … SKIP named, and clears the skip LSN. */
  const skip = async (end: bigint): Promise<void> => {
    const attempted = await transactions.attempt(async (inOpen) => {
      await moveOn(inOpen, end)
      await inOpen((open) => open.query('UPDATE allwrite.subscription SET skip_lsn = NULL WHERE id = $1', [facts.id]))
    })
    if (attempted.lost) throw new RestartStream('the subscription was changed concurrently')
    skipTo = undefined
  }

  return {
    async transaction(begin) {
      const commit = commitLsnOfBegin(begin)
      // Start the replay buffer at this transaction's changes.
      replay.settle()
      const skipped = skipTo === commit
      const end = await skim(commit, skipped || commit < progress)
      if (end !== undefined) {
        if (skipped && commit >= progress) {
          await skip(end)
          progress = end
        }
        return end
      }
      try {
        progress = await apply(commit)
      } catch (error) {
        if (error instanceof RestartStream) throw error
        const { message, sqlState, detail, hint } = postgresError(error)
        throw new AllwriteError(
          'postgres',
          `${message} (the publisher’s transaction finished at ${formatLsn(commit)})`,
          { sqlState, cause: error, detail, hint },
        )
      }
      return progress
    },
  }
}
