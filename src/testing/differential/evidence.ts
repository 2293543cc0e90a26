/**
 * Observes which routes the rows of a step took, from the journal and from the nodes' replication origins.
 *
 * @module
 */
import { join } from 'node:path'
import { decodeEntry } from '../../core/entry.ts'
import { position } from '../../core/ids.ts'
import type { Entry } from '../../core/writeset.ts'
import { connectFileJournal, type FileJournal } from '../../journal/file/client.ts'
import { MessageType } from '../../wire/pgoutput/messages.ts'
import type { Cluster } from '../cluster.ts'
import { fieldsOf } from '../errors.ts'
import type { Replica } from './compare.ts'
import type { Evidence } from './routes.ts'
import { rowsOf } from './sessions.ts'

export const connectJournal = ({ dir }: Cluster): FileJournal =>
  connectFileJournal({ socketPath: join(dir, 'run', 'sockets', 'journal.sock') })

/** PostgreSQL names the origin of an apply worker `pg_<OID>`. */
const progressSql = `SELECT max(remote_lsn) FILTER (WHERE external_id ^@ 'pg_'), max(remote_lsn) FILTER (WHERE external_id ^@ 'allwrite') FROM pg_replication_origin_status`

/** A statement waits 10 s for its node to catch up, and then fails with 40001. A busy machine can need longer. */
const catchUpAttemptsMax = 12

const afterCatchUp = async ({ client }: Replica, sql: string): Promise<string[][]> => {
  for (let attempt = 1; ; attempt++) {
    try {
      return await rowsOf(client, sql)
    } catch (error) {
      if (fieldsOf(error).code !== '40001' || attempt === catchUpAttemptsMax) throw error
    }
  }
}

const readProgress = async (nodes: readonly Replica[]): Promise<{ readonly worker: string; readonly sql: string }> => {
  const rows = (await Promise.all(nodes.map((node) => afterCatchUp(node, progressSql)))).flat()
  return { worker: rows.map((row) => row[0]).join(), sql: rows.map((row) => row[1]).join() }
}

/** @param changes the messages of a writeset, each prefixed with its length */
const hasLoadMessage = (changes: Buffer): boolean => {
  for (let at = 0; at + 4 < changes.length; at += 4 + changes.readUInt32BE(at))
    if (changes[at + 4] === MessageType.load) return true
  return false
}

const isAcknowledgement = (entry: Entry): boolean =>
  entry.kind === 'note' && /^\{"largeTransaction":.*"say":"have"/.test(Buffer.from(entry.bytes).toString())

/** Starts an observation. The returned function waits until all nodes have applied every commit, and ends it. */
export const observe = async (
  journal: FileJournal,
  nodes: readonly Replica[],
): Promise<() => Promise<Omit<Evidence, 'writingRequests' | 'wasVacant'>>> => {
  const before = await readProgress(nodes)
  const first = position((await journal.tail()).last + 1)
  return async () => {
    const after = await readProgress(nodes)
    const { last } = await journal.tail()
    const entries: Entry[] = []
    if (last >= first)
      for await (const batch of journal.read(first, { to: last }))
        entries.push(...batch.map(({ id, payload }) => decodeEntry(id, Buffer.from(payload))))
    return {
      byWorker: after.worker !== before.worker,
      bySql: after.sql !== before.sql,
      origins: entries.flatMap((entry) => (entry.kind === 'group' ? entry.records.map(() => entry.node) : [])),
      hasBulkLoad: hasLoadMessage(
        Buffer.concat(entries.flatMap((entry) => (entry.kind === 'chunk' ? [entry.bytes] : []))),
      ),
      isSpeculative: entries.some(isAcknowledgement),
    }
  }
}
