/**
 * Applies the contents of records by SQL, in order: statements, bulk loads, and the rows before, between and after them.
 *
 * @module
 */
import type pg from 'pg'
import { assert } from '../../../core/errors.ts'
import type { Statement } from '../../../core/writeset.ts'
import type { Relation } from '../../../wire/pgoutput/messages.ts'
import type { Load } from '../../catalog/bulk-loads.ts'
import { statementsFor, tableOfRows } from '../../catalog/ddl.ts'
import type { ApplySession } from './apply-session.ts'
import { createAsOwner } from './as-owner.ts'
import { createCheckBypass, type WaivedChecks } from './check-bypass.ts'
import { createConstantCalls } from './constant-calls.ts'
import { createMessageJoiner, forEachMessage, slicesOf } from '../../catalog/frames.ts'
import { openLoad, type OpenLoad } from './load-steps.ts'
import { createRowSteps, agentSchema, type StepPosition } from './row-steps.ts'
import { tableOf } from './row-sql.ts'
import {
  createStepReader,
  type ChangeStep,
  type InsertStep,
  type Settings,
  type Step,
  type TableMetadata,
} from './steps.ts'

/**
 * The maximum number of steps and bytes of a large record that are buffered before they are applied. Row searches cover
 * the buffered steps (row-search.ts).
 */
const queuedMax = 16_384
const queuedBytesMax = 8 << 20

export interface Changes {
  /** The changes of one record, or its chunks. */
  readonly changes: Uint8Array | AsyncIterable<Uint8Array>
  readonly label?: string | undefined
}

export interface RecordSteps {
  /**
   * Applies the records in a transaction that has just begun, and restores the catalogs so that it can commit.
   * @param limits settings that override those of each DDL command
   * @returns whether the records held a statement
   */
  run(records: readonly Changes[], waived: ReadonlySet<WaivedChecks>, limits?: Settings): Promise<boolean>
  /** Discards the state after a rollback, which leaves nothing to undo. */
  forget(): void
}

const also = (waived: ReadonlySet<WaivedChecks>, ...more: readonly WaivedChecks[]): ReadonlySet<WaivedChecks> =>
  new Set([...waived, ...more])

/** Rows that were already in their table need no checks, and their generated columns take the origin's values. */
const ofExistingRows: readonly WaivedChecks[] = ['checks', 'generated', 'partition']

export const createRecordSteps = (client: pg.Client, session: ApplySession, options: TableMetadata): RecordSteps => {
  const bypass = createCheckBypass(client)
  const asOwner = createAsOwner(client)
  const calls = createConstantCalls(client, session)
  const rows = createRowSteps(client, session, { bypass, asOwner, calls }, (relation) =>
    options.writingChecks?.add(relation),
  )
  /**
   * True after a statement, which may have created a table. Until that table has a replica identity, PostgreSQL rejects
   * updates and deletes on it.
   */
  let unsettled = false
  /** The tables that have been settled since the last statement. */
  const settled = new Set<string>()
  let overrides: Settings = {}
  /** The tables that have been truncated since the last statement. COPY FREEZE is allowed for them. */
  const truncated = new Set<string>()
  /** The load whose data the next steps may continue. */
  let loading: OpenLoad | undefined
  /** That load's table, if the rows are not new and so must be hidden from users' replication slots. */
  let refilled: string | undefined
  const { schemaVersion = () => 0 } = options
  /** The schema version from before the transaction's snapshot. */
  let version: number | undefined

  /** Inserts the rows of a bulk load, as the table's owner. */
  const fill = async (table: string, { text, settings }: Statement, writer?: string): Promise<void> => {
    await session.useOriginSettings()
    for (const [name, value] of Object.entries(settings))
      await client.query('SELECT pg_catalog.set_config($1, $2, true)', [name, value])
    session.taint()
    await (await asOwner.of(table, writer)).change({ text, values: [] })
    await session.untaint()
  }

  const markRefill = async (refilling: boolean): Promise<void> => {
    if (refilled !== undefined) await client.query('SELECT allwrite.mark_refill($1, $2)', [refilled, refilling])
  }

  const beginLoad = async (load: Load, waived: ReadonlySet<WaivedChecks>): Promise<void> => {
    const table = tableOf(load)
    await rows.done()
    await calls.beforeLoad(table)
    const generated: readonly WaivedChecks[] = load.generated ? ['generated'] : []
    await bypass.begin(table, also(waived, ...(load.existing ? ofExistingRows : generated)))
    refilled = load.existing ? table : undefined
    await markRefill(true)
    // As for single rows, the functions of indexes need the origin's settings, and the values parse alike under them.
    const settings = Object.fromEntries(
      Object.entries(load.settings).filter(([name]) => !(name in session.originSettings)),
    )
    session.taint()
    loading = await openLoad(
      client,
      { ...load, settings },
      {
        freeze: load.freeze && truncated.has(table),
        isCatalogCurrent: () => version !== undefined && version === schemaVersion(),
        insert: (statement, writer) => fill(table, statement, writer),
      },
    )
  }

  const endLoad = async (): Promise<void> => {
    if (loading === undefined) return
    await loading.end()
    loading = undefined
    await markRefill(false)
    await bypass.end()
    rows.forget()
  }

  const runStatement = async (statement: Statement, waived: ReadonlySet<WaivedChecks>): Promise<void> => {
    const filled = tableOfRows(statement)
    session.taint()
    unsettled = true
    settled.clear()
    truncated.clear()
    if (filled !== undefined) {
      await bypass.begin(filled, also(waived, ...ofExistingRows))
      return fill(filled, statement)
    }
    await bypass.end()
    await asOwner.end()
    rows.forget()
    await calls.beforeCommand()
    await bypass.beginStatement(waived)
    for (const sql of statementsFor({ ...statement, settings: { ...statement.settings, ...overrides } }))
      await client.query(sql)
    session.noteDdl()
    await bypass.end()
  }

  const runOther = async (
    step: Exclude<Step, InsertStep | ChangeStep | { kind: 'loadData' }>,
    waived: ReadonlySet<WaivedChecks>,
  ): Promise<void> => {
    await session.joinByIndex(false)
    // Any command that opens an index may evaluate and cache the constant parts of its expressions.
    if (step.kind !== 'session' && step.kind !== 'event') await session.useOriginSettings()
    switch (step.kind) {
      case 'session':
        return session.follow(step.session)
      case 'event':
        return void (await client.query(step.sql.text, [...step.sql.values]))
      case 'truncate':
        for (const table of step.tables) truncated.add(table)
        // TRUNCATE makes waived indexes valid again, so later rows need new waivers.
        await bypass.end()
        rows.forget()
        session.taint()
        return void (await client.query(step.sql.text, [...step.sql.values]))
      case 'load':
        return beginLoad(step.load, waived)
      case 'statement':
        return runStatement(step.statement, waived)
    }
  }

  /**
   * Settles only one table and its partitions. There may be thousands of other tables, and many row changes between
   * their statements.
   */
  const settle = async (relation: Relation): Promise<void> => {
    const table = tableOf(relation)
    if (settled.has(table)) return
    await client.query(
      `SELECT allwrite.settle_tables(ARRAY(SELECT $1::pg_catalog.regclass::pg_catalog.oid UNION SELECT relid FROM pg_catalog.pg_partition_tree($1::pg_catalog.regclass)))`,
      [table],
    )
    settled.add(table)
  }

  /** @returns the number of steps applied */
  const runStep = async (at: StepPosition, step: Step, waived: ReadonlySet<WaivedChecks>): Promise<number> => {
    if (step.kind === 'loadData') {
      assert(loading !== undefined, 'the data of a load follows its start')
      await loading.write(step.lines)
      return 1
    }
    if (loading !== undefined) await endLoad()
    if (step.kind !== 'statement') calls.noteStep()
    if (step.kind !== 'insert' && step.kind !== 'change') {
      await runOther(step, waived)
      return 1
    }
    if (step.relation.schema === agentSchema) return rows.run(at, step, waived)
    if (unsettled && step.kind === 'change') await settle(step.relation)
    return rows.run(at, step, options.writingChecks?.has(step.relation) === true ? also(waived, 'checks') : waived)
  }

  const run = async (records: readonly Changes[], waived: ReadonlySet<WaivedChecks>): Promise<boolean> => {
    rows.forget()
    calls.noteStep()
    unsettled = false
    settled.clear()
    truncated.clear()
    version = schemaVersion()
    let bytes = 0
    let statements = false
    const search = rows.newSearch()
    const read = createStepReader(options)
    const drain = async (hasMore = false): Promise<void> => {
      const steps = read.take(hasMore)
      bytes = 0
      for (let index = 0; index < steps.length;) {
        const step = steps[index] as Step
        statements ||= step.kind === 'statement'
        index += await runStep({ steps, index, search }, step, waived)
      }
    }
    for (const { changes, label } of records) {
      read.begin(label)
      if (changes instanceof Uint8Array) {
        forEachMessage(changes, read.message)
        continue
      }
      const joiner = createMessageJoiner(read.message)
      for await (const chunk of slicesOf(changes)) {
        bytes += chunk.length
        // Copy the data, because the steps run later and the view is valid only as long as its chunk.
        joiner.push(Buffer.from(chunk))
        if (read.length >= queuedMax || bytes >= queuedBytesMax) await drain(true)
      }
      joiner.end()
    }
    await drain()
    await endLoad()
    await rows.done()
    await bypass.end()
    await asOwner.end()
    return statements
  }

  return {
    async run(records, waived, limits = {}) {
      overrides = limits
      try {
        return await run(records, waived)
      } catch (error) {
        await loading?.abort()
        loading = undefined
        // If pipelined row changes failed, everything after them failed too. Report their error instead.
        await rows.done()
        throw error
      }
    },
    forget() {
      bypass.forget()
      asOwner.forget()
    },
  }
}
