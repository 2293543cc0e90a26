/** CREATE INDEX, DROP INDEX and DETACH PARTITION with CONCURRENTLY (index-builds.ts). */
import { sqlFile } from '../../catalog/sql-file.ts'
import type { Feature } from '../../feature.ts'
import type { SessionHandle } from '../../session/handle.ts'
import type { SessionHooks } from '../../session/hooks.ts'
import { runJournaled, type JournaledCommand } from '../../session/journaled-command.ts'
import type { ClassifiedStatement } from '../../statement/contract.ts'
import type { ParsedStatement } from '../../parser/parser.ts'
import { refuse } from '../../statement/unsupported.ts'
import { createIndexBuilds } from './index-builds.ts'
import { classifyCreate, classifyDrop, detachesConcurrently, withoutConcurrently } from './statement.ts'

type AsWrite = (piece: ParsedStatement, tag: string) => ClassifiedStatement

/**
 * Classifies CREATE INDEX CONCURRENTLY. A unique index constrains rows and produces certification keys, so it must take
 * effect at the same position on all nodes. It is therefore built without CONCURRENTLY, while writes to the table are
 * blocked.
 */
function classifyIndex(piece: ParsedStatement, asWrite: AsWrite): ClassifiedStatement {
  if (piece.body['unique'] !== true) return classifyCreate(piece)
  const plain = withoutConcurrently(piece)
  return plain === undefined || plain.body['concurrent'] === true
    ? refuse(piece.source, 'CREATE INDEX', piece.offset, 'this form of CREATE UNIQUE INDEX CONCURRENTLY')
    : withNotice(
        asWrite(plain, 'CREATE INDEX'),
        'CONCURRENTLY is ignored: a unique index takes effect on all nodes atomically',
      )
}

/**
 * Classifies DETACH PARTITION CONCURRENTLY. PostgreSQL would use two transactions, and on each node the second would
 * wait for the remaining users of the partition. Allwrite instead detaches it in one transaction, at one position.
 */
function classifyDetach(piece: ParsedStatement, asWrite: AsWrite): ClassifiedStatement {
  const plain = withoutConcurrently(piece)
  return plain === undefined || detachesConcurrently(plain.body)
    ? refuse(piece.source, 'ALTER TABLE', piece.offset, 'this form of DETACH PARTITION CONCURRENTLY')
    : withNotice(
        asWrite(plain, 'ALTER TABLE'),
        'CONCURRENTLY is ignored: the partition is detached on all nodes atomically, and no constraint is added to it',
      )
}

const withNotice = (statement: ClassifiedStatement, notice: string): ClassifiedStatement =>
  statement.kind === 'write' ? { ...statement, notice } : statement

export const indexHooks = (session: SessionHandle, result: JournaledCommand['result']): SessionHooks => ({
  runCommand: ({ tag, request }) =>
    request.kind === 'database' || request.kind === 'subscription'
      ? undefined
      : runJournaled(session, { tag, request, journal: 'journal_concurrently', result }),
})

export const concurrentIndexes: Feature = {
  sql: sqlFile('features/concurrent-indexes/schema.sql'),
  statements: {
    classify(piece, _tag, asWrite) {
      const { type, body } = piece
      if (type === 'AlterTableStmt') return detachesConcurrently(body) ? classifyDetach(piece, asWrite) : undefined
      if (body['concurrent'] !== true) return undefined
      return type === 'IndexStmt'
        ? classifyIndex(piece, asWrite)
        : type === 'DropStmt'
          ? classifyDrop(piece)
          : undefined
    },
  },
  open(host) {
    const builds = createIndexBuilds({
      ...host,
      connect: () => host.server.connectSpare('indexes', host.name),
      onChanged: host.onCatalogChanged,
    })
    host.onClose(() => builds.close())
    return {
      beforeSqlApply: (records) => builds.ready(records),
      afterSqlApply: () => builds.scheduleRepair(),
      startCommands: (resumed) => builds.begin(resumed),
      applyingPid: () => builds.beginningPid,
      serve: () => ({ session: (session) => indexHooks(session, (id) => builds.result(id)) }),
    }
  },
}
