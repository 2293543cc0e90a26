/** CREATE, ALTER and DROP DATABASE, as a client issues them. database/database-commands.ts executes them. */
import { proxyRole } from '../../../login/proxy-token.ts'
import {
  databasesMax,
  runJournaled,
  sqlFile,
  type Feature,
  type SessionHandle,
  type SessionHooks,
  type SessionHost,
} from '../../feature-api.ts'
import {
  classifyAlterDatabase,
  classifyCreateDatabase,
  classifyDropDatabase,
  classifyRenameDatabase,
} from './statement.ts'

export const databaseHooks = (session: SessionHandle, host: SessionHost): SessionHooks => ({
  runCommand({ tag, request }) {
    if (request.kind !== 'database') return undefined
    // This database must have no connections during the command.
    const vacated = request.command === 'create' ? request.template : request.name
    return runJournaled(session, {
      tag,
      request,
      journal: 'journal_database',
      result: host.databaseResult,
      onJournaled: vacated === undefined ? undefined : host.clearPools(vacated),
    })
  },
})

export const databases: Feature = {
  sql: sqlFile('features/databases/schema.sql', { databasesMax, proxyRole }),
  statements: {
    classify(piece, tag) {
      switch (piece.type) {
        case 'CreatedbStmt':
          return classifyCreateDatabase(piece, tag)
        case 'DropdbStmt':
          return classifyDropDatabase(piece, tag)
        case 'AlterDatabaseStmt':
        case 'AlterDatabaseRefreshCollStmt':
          return classifyAlterDatabase(piece, tag)
        case 'RenameStmt':
          return piece.body['renameType'] === 'OBJECT_DATABASE' ? classifyRenameDatabase(piece, tag) : undefined
        default:
          return undefined
      }
    },
  },
  inThread: (host) => ({ session: (session) => databaseHooks(session, host) }),
}
