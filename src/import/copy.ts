/**
 * Copies tables from one snapshot of the source. The size of a transaction is limited, so a table is loaded in parts.
 * Each part is a bulk load (ADR 73), and commits together with the number of rows copied so far.
 *
 * Under one snapshot, sequential scans of one file return the rows in the same order. After a lost connection, the copy
 * therefore skips that number of rows. Under another snapshot it empties the table and starts again.
 *
 * @module
 */
import { randomBytes } from 'node:crypto'
import { pipeline } from 'node:stream/promises'
import type pg from 'pg'
import copyStreams from 'pg-copy-streams'
import { AllwriteError } from '../core/errors.ts'
import { quoteLiteral } from '../core/quote.ts'
import { connectionTo, inParallel, openClient, serverError } from './connection.ts'
import { formatSize } from './finding.ts'
import { ledger, readEntries, withoutTriggers } from './ledger.ts'
import type { Move } from './plan.ts'
import { rowSearchPath } from './search-path.ts'
import { rowsOf, type Table } from './tables.ts'

/**
 * A bulk load scans its whole table, so a part has a quarter of the bytes that precede it, within these limits. The
 * upper limit leaves room for generated columns, which the cluster adds to the transaction.
 */
const partBytesMin = 64 * 2 ** 20
const partBytesMax = 2 ** 30
/** A COPY becomes a bulk load only if 256 KiB arrive within a second. A first message of this size ensures that. */
const pieceBytesMin = 512 * 1024
const reportEveryMs = 5_000

const prefix = 'table '

/** A table's entry in the ledger. */
interface Progress {
  /** Identifies the snapshot, and the table's file on the source. */
  readonly scan: string
  readonly rows: number
  readonly bytes: number
  /** Set when the copy is complete. It includes the source's commits before this LSN. */
  readonly lsn?: string
}

export interface Snapshot extends AsyncDisposable {
  readonly id: string
  readonly name: string
  readonly lsn: string
}

/**
 * Exports a snapshot of the source.
 * @param withLsn uses a temporary slot, which waits for the source's open transactions. Otherwise the LSN is 0/0.
 */
export async function exportSnapshot({ context, database }: Move, withLsn: boolean): Promise<Snapshot> {
  const id = randomBytes(8).toString('hex')
  const client = await openClient(context.source, database.source, withLsn)
  try {
    if (!withLsn) await client.query('BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY')
    const { rows } = await client.query<{ snapshot_name: string; consistent_point: string }>(
      withLsn
        ? `CREATE_REPLICATION_SLOT ${database.feed}_${id} TEMPORARY LOGICAL pgoutput (SNAPSHOT 'export')`
        : `SELECT pg_export_snapshot() AS snapshot_name, '0/0' AS consistent_point`,
    )
    const { snapshot_name: name = '', consistent_point: lsn = '' } = rows[0] ?? {}
    return { id, name, lsn, [Symbol.asyncDispose]: () => client.end() }
  } catch (thrown) {
    await client.end()
    throw serverError(context.source, thrown)
  }
}

/** Maps each completely copied table to the LSN of its snapshot. */
export async function readCopiedTables({ target }: Move): Promise<Map<string, string>> {
  const entries = [...(await readEntries<Progress>(target, prefix))]
  return new Map(entries.flatMap(([name, { lsn }]) => (lsn === undefined ? [] : [[name, lsn] as const])))
}

/** Joins pieces, so that all but the last have at least `bytesMin` bytes. */
export async function* joinPieces(pieces: AsyncIterable<Buffer>, bytesMin: number): AsyncGenerator<Buffer> {
  let [held, bytes]: [Buffer[], number] = [[], 0]
  for await (const piece of pieces) {
    held.push(piece)
    if ((bytes += piece.length) < bytesMin) continue
    yield Buffer.concat(held)
    ;[held, bytes] = [[], 0]
  }
  if (bytes > 0) yield Buffer.concat(held)
}

/** Splits the output of COPY in text format, in which a newline always ends a row. */
export function createSplitter(pieces: AsyncIterator<Buffer>) {
  let pending: Buffer | undefined
  const peek = async (): Promise<Buffer | undefined> => (pending ??= (await pieces.next()).value as Buffer | undefined)
  return {
    hasMore: async (): Promise<boolean> => (await peek()) !== undefined,
    /** Yields whole rows, up to the first that reaches `bytesMin`. */
    async *take(bytesMin: number): AsyncGenerator<Buffer> {
      for (let taken = 0, piece = await peek(); piece !== undefined; taken += piece.length, piece = await peek()) {
        const end = piece.indexOf('\n', Math.max(0, bytesMin - taken - 1)) + 1
        pending = end > 0 && end < piece.length ? piece.subarray(end) : undefined
        yield end > 0 ? piece.subarray(0, end) : piece
        if (end > 0) return
      }
    },
  }
}

interface Copy {
  readonly move: Move
  readonly snapshot: Snapshot
  readonly table: Table
  readonly source: pg.Client
  readonly target: pg.Client
  readonly onProgress: (rows: number, bytes: number) => void
}

/** Starts the source's transaction, and returns the identity of its scan. */
async function beginScan({ source, snapshot, table }: Copy): Promise<string> {
  await source.query('BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY')
  await source.query(`SET TRANSACTION SNAPSHOT ${quoteLiteral(snapshot.name)}`)
  await source.query(
    `SET LOCAL synchronize_seqscans = off; SET LOCAL max_parallel_workers_per_gather = 0; SET LOCAL enable_indexscan = off;
     SET LOCAL enable_bitmapscan = off; LOCK TABLE ONLY ${table.name} IN ACCESS SHARE MODE`,
  )
  const { rows } = await source.query<{ file: number }>('SELECT pg_relation_filenode($1::regclass) AS file', [
    table.name,
  ])
  return `${snapshot.id} ${rows[0]?.file}`
}

/** Replaces the table's entry in the open transaction. The condition keeps a part from committing twice. */
async function record({ target, table }: Copy, from: Progress | undefined, to: Progress): Promise<void> {
  const { rowCount } = await target.query(
    `INSERT INTO ${ledger} AS l VALUES ($1, $2) ON CONFLICT (key) DO UPDATE SET value = $2 WHERE l.value = $3`,
    [prefix + table.name, to, from],
  )
  if (rowCount !== 1) throw new AllwriteError('conflict', `the copy of table ${table.name} has advanced concurrently`)
}

async function removeRows({ target, table }: Copy): Promise<void> {
  const { rowCount } = await target.query(`SELECT FROM pg_constraint WHERE confrelid = $1::regclass`, [table.name])
  await target.query(rowCount === 0 && !table.filter ? `TRUNCATE ONLY ${table.name}` : `DELETE FROM ${rowsOf(table)}`)
}

/** Copies the rows that the ledger does not show yet. */
async function copyRemainder(copy: Copy): Promise<void> {
  const { move, table, source, target } = copy
  const fromSource = (thrown: unknown): never => {
    throw serverError(move.context.source, thrown)
  }
  const scan = await beginScan(copy).catch(fromSource)
  const found = await target.query<{ value: Progress }>(`SELECT value FROM ${ledger} WHERE key = $1`, [
    prefix + table.name,
  ])
  let stored = found.rows[0]?.value
  let progress: Progress = stored?.scan === scan ? stored : { scan, rows: 0, bytes: 0 }
  const columns = table.columns.join(', ')
  const output = source.query(
    copyStreams.to(`COPY (SELECT ${columns} FROM ${rowsOf(table)} OFFSET ${progress.rows}) TO STDOUT`),
  )
  const pieces = output[Symbol.asyncIterator]() as AsyncIterator<Buffer>
  const splitter = createSplitter({ next: () => pieces.next().catch(fromSource) })
  while (progress.lsn === undefined) {
    await target.query(
      `BEGIN; SET LOCAL allwrite.large_loads = on; SET LOCAL search_path = ${rowSearchPath}; ${withoutTriggers}`,
    )
    if (stored?.scan !== scan && (stored !== undefined || table.filter !== null)) await removeRows(copy)
    const input = target.query(
      copyStreams.from(`COPY ${table.name} ${columns === '' ? '' : `(${columns})`} FROM STDIN`),
    )
    let { rows, bytes } = progress
    const bytesMax = table.hasGenerated ? partBytesMax / 4 : partBytesMax
    await pipeline(async function* () {
      const part = splitter.take(Math.min(bytesMax, Math.max(partBytesMin, Math.floor(bytes / 4))))
      for await (const piece of joinPieces(part, pieceBytesMin)) {
        for (let at = piece.indexOf(10); at >= 0; at = piece.indexOf(10, at + 1)) rows += 1
        bytes += piece.length
        copy.onProgress(rows, bytes)
        yield piece
      }
    }, input)
    progress = { scan, rows, bytes, ...(!(await splitter.hasMore()) && { lsn: copy.snapshot.lsn }) }
    await record(copy, stored, progress)
    await target.query('COMMIT')
    stored = progress
  }
  await source.query('COMMIT').catch(fromSource)
}

/** Reports the progress at intervals. It estimates a table's share from the planner's row count, or else from its size. */
function createMeter({ report }: Move, tables: readonly Table[]) {
  const totalBytes = tables.reduce((sum, { bytes }) => sum + bytes, 0)
  const shares = new Map<Table, number>()
  const startedMs = performance.now()
  const timer = setInterval(() => {
    const done = [...shares].reduce((sum, [{ bytes }, share]) => sum + bytes * share, 0) / (totalBytes || 1)
    const seconds = Math.ceil(((performance.now() - startedMs) / 1000) * (1 / done - 1))
    const left = done === 0 ? '' : `, about ${seconds < 120 ? `${seconds} s` : `${Math.round(seconds / 60)} min`} left`
    report(`copied ${Math.floor(done * 100)}% of ${formatSize(totalBytes)}${left}`)
  }, reportEveryMs)
  report(`copying tables (${tables.length}, ${formatSize(totalBytes)})`)
  return {
    advance: (table: Table, rows: number, bytes: number): void =>
      void shares.set(
        table,
        Math.min(0.99, table.estimatedRows > 0 ? rows / table.estimatedRows : bytes / (table.bytes || 1)),
      ),
    finish: (table: Table): void => void shares.set(table, 1),
    [Symbol.dispose]: (): void => clearInterval(timer),
  }
}

/** Gives the tables the rows of the snapshot, and replaces the rows of any earlier copy. */
export async function copyTables(move: Move, snapshot: Snapshot, tables: readonly Table[]): Promise<void> {
  const { context, database } = move
  using meter = createMeter(move, tables)
  await inParallel(context.jobs, tables, async (taken) => {
    await using to = connectionTo(context.cluster, database.target)
    let source: pg.Client | undefined
    try {
      for (const table of taken) {
        const onProgress = (rows: number, bytes: number): void => meter.advance(table, rows, bytes)
        await to.use(async (target) => {
          source ??= await openClient(context.source, database.source)
          try {
            await copyRemainder({ move, snapshot, table, source, target, onProgress })
          } catch (thrown) {
            // Only closing the connection stops a COPY TO.
            source.connection.stream.destroy()
            source = undefined
            throw thrown
          }
        })
        meter.finish(table)
      }
    } finally {
      await source?.end()
    }
  })
}
