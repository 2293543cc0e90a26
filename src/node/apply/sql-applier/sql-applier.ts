/**
 * Applies a record by SQL, in one transaction on the agent's own connection. It handles DDL together with its rows, in
 * order, and records that the apply worker rejects. Progress is stored in the same commit under a separate replication
 * origin. A node's position is the larger of the two origins' positions (TRAPS).
 *
 * A failed attempt is retried with a remedy for a local cause (remedies.ts), or without the checks that the origin node
 * has already made (check-bypass.ts).
 *
 * Failure: the transaction is rolled back and the error is thrown, so nothing is partly applied. A missing row is an
 * error.
 *
 * @module
 */
import type pg from 'pg'
import { assert } from '../../../core/errors.ts'
import { formatLsn, lsnOfPosition, type Position } from '../../../core/ids.ts'
import { quoteString } from '../../../core/quote.ts'
import type { WritesetRecord } from '../../../core/writeset.ts'
import { applyEpilogue, applyPreamble, restartEpilogue } from '../../catalog/ddl.ts'
import { onlyRestartSequences } from '../../catalog/schema-changes.ts'
import { openApplySession } from './apply-session.ts'
import type { LabelOf, ReadChunks } from '../batch.ts'
import { hiddenMessagePrefix } from '../internal-rows.ts'
import type { WaivedChecks } from './check-bypass.ts'
import { createRecordSteps, type Changes } from './record-steps.ts'
import { createRemedies, isOidError } from './remedies.ts'
import type { Settings, TableMetadata } from './steps.ts'
import { createWaivers } from './waivers.ts'

const beginSql = 'BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE'
/**
 * Other transactions commit during a speculative apply. REPEATABLE READ makes it fail if one of them has changed one of
 * its rows. DDL needs READ COMMITTED instead, because the functions that replay it must see the current catalogs.
 */
const beginPreparedSql = 'BEGIN ISOLATION LEVEL REPEATABLE READ READ WRITE'
/** ROLLBACK leaves the origin position set in the session, so the next commit, even a sweep, would record it. */
const forgetPositionSql = 'SELECT pg_catalog.pg_replication_origin_xact_reset()'

export interface SqlApplier {
  /** @throws the server's error, after rolling back */
  apply(position: Position, records: readonly WritesetRecord[]): Promise<void>
  /**
   * Runs SQL that takes locks in the transaction of the next `apply`, and begins that transaction if necessary. @throws
   * after rolling back
   */
  begin(sql: string): Promise<void>
  /**
   * Speculatively applies a record, in a transaction that stays open until `commit` or `rollback`. That is the transaction of
   * `begin`, if there is one.
   * @throws after rolling back
   */
  readonly prepare: (chunks: AsyncIterable<Uint8Array>, hasDdl: boolean) => Promise<void>
  /** Commits the speculative apply at the given position. @throws after rolling back */
  readonly commit: (position: Position, record: WritesetRecord) => Promise<void>
  /** Rolls back the open transaction. */
  rollback(): Promise<void>
  /**
   * Deletes the journaled statements of finished transactions. This connection's origin hides the deletes from the
   * capture stream.
   */
  sweep(): Promise<void>
  /** Runs a node-local transaction, which is not captured and advances no position. @throws after rolling back */
  local<T>(work: (client: pg.Client) => Promise<T>): Promise<T>
  /** Durably records that everything up to this position is applied. */
  advance(position: Position): Promise<void>
  /** The PID of the connection's backend, used to find blockers. */
  readonly backendPid: number
}

export interface SqlApplierOptions extends TableMetadata {
  readonly client: pg.Client
  /** The replication origin under which this connection's commits are recorded. */
  readonly origin: string
  readonly backendPid: number
  readonly readChunks: ReadChunks
  readonly labelOf?: LabelOf
  /** Called before a transaction that contains statements commits. */
  readonly onSchemaChanging: () => void
  /** Called after that commit. @param relations the relations that it had locked, as `applyEpilogue` reports them */
  readonly onSchemaChanged: (records: readonly WritesetRecord[], relations: string) => void
  /** Called when an attempt has failed and another follows. */
  readonly onRetry: (position: Position, error: Error) => void
}

/**
 * Finished transactions' rows can be deleted, because only the transaction itself reads them from the table. The
 * capture stream reads the WAL.
 */
const sweepSql = `WITH old AS (SELECT id FROM allwrite.ddl
   WHERE xid < pg_catalog.pg_snapshot_xmin(pg_catalog.pg_current_snapshot()) LIMIT 1000 FOR UPDATE SKIP LOCKED),
 written AS (DELETE FROM allwrite.statements WHERE xid < pg_catalog.pg_snapshot_xmin(pg_catalog.pg_current_snapshot())),
 quiet AS (DELETE FROM allwrite.quiet_until WHERE xid < pg_catalog.pg_snapshot_xmin(pg_catalog.pg_current_snapshot())),
 checkpoints AS (DELETE FROM allwrite.catalog_checkpoint WHERE xid < pg_catalog.pg_snapshot_xmin(pg_catalog.pg_current_snapshot())),
 counts AS (DELETE FROM allwrite.command_count WHERE xid < pg_catalog.pg_snapshot_xmin(pg_catalog.pg_current_snapshot()))
 DELETE FROM allwrite.ddl d USING old WHERE d.id = old.id`

const epilogueOf = (records: readonly WritesetRecord[]): string =>
  onlyRestartSequences(records) ? restartEpilogue : applyEpilogue

const positionSql = (position: Position): string =>
  `SELECT pg_catalog.pg_replication_origin_xact_setup('${formatLsn(lsnOfPosition(position))}', pg_catalog.now())`

/** A speculative apply precedes its label, so the label is written outside the transaction, and names it. */
const announceSql = (label: string): string =>
  `SELECT allwrite.raw_pg_logical_emit_message(false, '${hiddenMessagePrefix}',
    pg_catalog.concat(${quoteString(label)}, ' ', allwrite.raw_pg_current_xact_id()::pg_catalog.xid))`

export const createSqlApplier = async (options: SqlApplierOptions): Promise<SqlApplier> => {
  const { client, origin } = options
  await client.query(
    `SELECT pg_replication_origin_create($1) WHERE NOT EXISTS (SELECT FROM pg_replication_origin WHERE roname = $1)`,
    [origin],
  )
  await client.query('SELECT pg_replication_origin_session_setup($1)', [origin])
  const session = await openApplySession(client)
  const steps = createRecordSteps(client, session, options)
  /** True if the next record's transaction is already open. */
  let begun = false
  /** True while a record is being applied or a node-local transaction is open. */
  let busy = false

  const whileBusy = async <T>(work: () => Promise<T>): Promise<T> => {
    busy = true
    try {
      return await work()
    } finally {
      busy = false
    }
  }

  /** Runs `work`, and rolls back if it fails. */
  const orUndo = async (work: () => Promise<void>): Promise<void> => {
    try {
      await work()
    } catch (error) {
      steps.forget()
      await session.end('ROLLBACK', forgetPositionSql)
      throw error
    }
  }

  /** Commits a transaction that contains statements. */
  const commitSchemaChange = async (position: Position, records: readonly WritesetRecord[]): Promise<void> => {
    options.onSchemaChanging()
    const answers = [await session.end(epilogueOf(records), positionSql(position), 'COMMIT')].flat()
    const [changed] = answers
      .flatMap(({ rows }) => rows as { relations?: string }[])
      .filter((row) => 'relations' in row)
    assert(changed?.relations !== undefined, 'each query in a round trip has a result')
    options.onSchemaChanged(records, changed.relations)
  }

  const changesOf = (record: WritesetRecord): Changes => ({
    changes: record.changes.kind === 'inline' ? record.changes.bytes : options.readChunks(record),
    label: options.labelOf?.(record),
  })

  const attempt = (
    position: Position,
    records: readonly WritesetRecord[],
    waived: ReadonlySet<WaivedChecks>,
    limits: Settings,
  ): Promise<void> =>
    orUndo(async () => {
      if (!begun) await session.begin(beginSql)
      begun = false
      const statements = await steps.run(records.map(changesOf), waived, limits)
      if (statements) await commitSchemaChange(position, records)
      else await session.end(positionSql(position), 'COMMIT')
    })

  const runLocal = async <T>(work: (client: pg.Client) => Promise<T>): Promise<T> => {
    await client.query(beginSql)
    try {
      for (const sql of applyPreamble) await client.query(sql)
      const result = await work(client)
      await client.query('COMMIT')
      return result
    } catch (error) {
      await client.query('ROLLBACK')
      throw error
    }
  }

  const endTemporaryOwners = (schemas: readonly string[] | null, otherDatabases: boolean): Promise<boolean> =>
    runLocal(async () => {
      const sql = 'SELECT allwrite.end_temporary_owners($1, $2) AS ended'
      const { rows } = await client.query<{ ended: boolean }>(sql, [schemas, otherDatabases])
      return rows[0]?.ended === true
    })

  return {
    backendPid: options.backendPid,
    async begin(sql) {
      try {
        if (begun) await client.query(sql)
        else await session.begin(beginSql, sql)
        begun = true
      } catch (error) {
        begun = false
        await client.query('ROLLBACK')
        throw error
      }
    },
    prepare: (chunks, hasDdl) =>
      orUndo(async () => {
        if (!begun) await session.begin(hasDdl ? beginSql : beginPreparedSql)
        begun = false
        await steps.run([{ changes: chunks }], new Set())
      }),
    commit: (position, record) =>
      orUndo(async () => {
        const label = options.labelOf?.(record)
        if (label !== undefined) await client.query(announceSql(label))
        if (record.schemaChange) await commitSchemaChange(position, [record])
        else await session.end(positionSql(position), 'COMMIT')
      }),
    async rollback() {
      begun = false
      steps.forget()
      await session.end('ROLLBACK')
    },
    async sweep() {
      // The sweep is a single statement, so an apply that starts now is queued after it.
      if (!busy) await client.query(sweepSql)
    },
    local: (work) => whileBusy(() => runLocal(work)),
    advance: (position) =>
      whileBusy(async () => {
        await client.query('BEGIN READ WRITE')
        // An origin advances only with a commit record, so the transaction needs an ID.
        await client.query(`SET LOCAL synchronous_commit = on; SELECT pg_catalog.pg_current_xact_id()`)
        await client.query(`${positionSql(position)}; COMMIT`)
      }),
    apply: (position, records) =>
      whileBusy(async () => {
        const waivers = createWaivers()
        const remedies = createRemedies(endTemporaryOwners)
        for (;;) {
          try {
            return await attempt(position, records, waivers.waived, remedies.limits)
          } catch (error) {
            if (!(await remedies.tryNext(error)) && !waivers.add(error)) throw error
            if (!isOidError(error)) options.onRetry(position, error as Error)
          }
        }
      }),
  }
}
