/**
 * Bulk loads (ADR 73). A large COPY or INSERT … SELECT is excluded from logical decoding, and its stored rows are
 * replicated as COPY data (schema.sql). This feature also removes the files of all bulk loads, including those of DDL,
 * after their transactions.
 *
 * @module
 */
import { readdir, rm } from 'node:fs/promises'
import { join } from 'node:path'
import {
  exportDirectory,
  exportPrefix,
  sqlFile,
  type BulkLoad,
  type ClassifiedStatement,
  type Feature,
  type NodeMonitor,
  type NodeServices,
  type SessionHandle,
  type SessionHooks,
  type SessionTransaction,
} from '../../feature-api.ts'
import { readLoadCommand } from './statement.ts'

/** A smaller load is decoded like any other statement. */
const loadBytesMin = 256 * 1024
/** The session buffers the data of a COPY up to the threshold. A table that would need a higher one gets no bulk load. */
const bufferBytesMax = 8 * 1024 * 1024
/** Longer SQL consists of literal rows, and is not parsed again. */
const parsedMax = 64 * 1024

const planLoad = (session: SessionHandle, sql: string): BulkLoad | undefined => {
  const command = readLoadCommand(sql)
  if (command === undefined) return undefined
  const { table, given, freeze, emptyData, hasQuery } = command
  const query = hasQuery ? sql : ''
  // The size of a file on the server is unknown, so its table must be small.
  const bytesMax = hasQuery ? Infinity : emptyData === undefined ? loadBytesMin : bufferBytesMax
  const secret = session.options.journalSecret
  let target = ''
  return {
    emptyData,
    async threshold() {
      const answer = await session.call('load_threshold', [table, query])
      if (answer.error) return answer
      if (typeof answer.value !== 'string') return undefined
      const [oid = '', bytes] = answer.value.split(' ')
      target = oid
      return Number(bytes) <= bytesMax ? Number(bytes) : undefined
    },
    begin: () => session.call('begin_load', [secret, target, given === undefined ? '' : JSON.stringify(given)]),
    end: (rows) => session.call('end_load', [secret, target, rows, String(freeze)]),
  }
}

const sessionHooks = (session: SessionHandle): SessionHooks => {
  /** The last transaction that created, truncated or locked a table. Other transactions' INSERTs are not examined. */
  let exclusive: SessionTransaction | undefined
  const mayLoad = (statement: ClassifiedStatement | undefined): boolean =>
    exclusive === session.work &&
    statement?.kind === 'write' &&
    statement.text.length <= parsedMax &&
    (statement.tag === 'COPY' || (statement.tag === 'INSERT' && /\b(?:select|table)\b/i.test(statement.text)))
  return {
    delays: mayLoad,
    planLoad(statement) {
      if (session.state !== 'explicit' && session.state !== 'implicit') return undefined
      if (statement.kind === 'write' && (statement.ddl || statement.schemaTables !== undefined))
        exclusive = session.work
      return statement.kind === 'copy_in' || mayLoad(statement) ? planLoad(session, statement.text) : undefined
    },
  }
}

const monitor = ({ query, inspector, log, closing }: NodeServices): NodeMonitor => {
  let directory: string | undefined
  const removeUnusedFiles = async (): Promise<void> => {
    directory ??= join((await query('SHOW data_directory'))[0]?.['data_directory'] ?? '', exportDirectory)
    const files = (await readdir(directory)).filter((file) => file.startsWith(exportPrefix))
    const isRunning = new Map<number, boolean>()
    for (const file of files) {
      const xid = parseInt(file.slice(exportPrefix.length), 10)
      if (!isRunning.has(xid)) isRunning.set(xid, (await inspector.backendOf(xid)) !== undefined)
      if (isRunning.get(xid) === false) await rm(join(directory, file), { force: true })
    }
  }
  return {
    poll: () =>
      removeUnusedFiles().catch((error: unknown) => {
        if (!closing.aborted) log.warn({ err: error }, 'could not remove the files of finished bulk loads')
      }),
    status: () => ({}),
  }
}

export const bulkLoads: Feature = {
  sql: sqlFile('features/bulk-loads/schema.sql', { loadBytesMin }),
  settings: { 'allwrite.large_loads': 'off' },
  monitor,
  inThread: () => ({ session: sessionHooks }),
}
