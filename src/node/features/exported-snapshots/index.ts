/**
 * Exported snapshots. A snapshot exists on one server only, so its identifier names the node (schema.sql). On that
 * node, SET TRANSACTION SNAPSHOT runs with the server's own identifier. On any other node it fails, and the pool then
 * moves the transaction (proxy/pool/conflicts/snapshot-import.ts).
 *
 * @module
 */
import { parseSnapshotId, snapshotsPerNode } from '../../../wire/pgwire/snapshot-id.ts'
import {
  constant,
  list,
  moveBuiltinSql,
  sqlFile,
  withoutContext,
  type ClassifiedStatement,
  type Feature,
  type SessionHandle,
  type SessionHooks,
  type StatementRule,
} from '../../feature-api.ts'

/** Replaces the identifier with the server's own, and keeps the client's in `value`. */
const classify: StatementRule['classify'] = ({ type, body, offset }, tag) => {
  if (type !== 'VariableSetStmt' || body['name'] !== 'TRANSACTION SNAPSHOT' || body['is_local'] === true)
    return undefined
  const value = constant(list(body['args'])[0]) ?? ''
  const id = parseSnapshotId(value)
  if (id === undefined) return undefined
  const text = `SET TRANSACTION SNAPSHOT '${id.local}'`
  return {
    kind: 'setting',
    action: 'transaction',
    name: 'transaction',
    scope: 'transaction',
    local: false,
    text,
    tag,
    offset,
    value,
  }
}

function importHooks(session: SessionHandle, node: number): SessionHooks {
  /** If the statement imports another node's snapshot, returns its identifier and that node. */
  const remoteSnapshotOf = (statement: ClassifiedStatement | undefined): readonly string[] | undefined => {
    if (statement?.kind !== 'setting' || statement.action !== 'transaction' || !statement.value) return undefined
    const id = parseSnapshotId(statement.value)
    return id === undefined || id.node === node ? undefined : [statement.value, String(id.node)]
  }
  return {
    delays: (statement) => remoteSnapshotOf(statement) !== undefined,
    async beforeStatements(plans) {
      const remote = plans.map(({ statement }) => remoteSnapshotOf(statement)).find(Boolean)
      if (remote === undefined) return undefined
      // The server raises the error, so that the transaction fails there too.
      const answer = await session.call('reject_remote_snapshot', remote)
      if (answer.errorFrame) session.out.push(withoutContext(answer.errorFrame))
      return answer
    },
  }
}

export const exportedSnapshots: Feature = {
  builtinSql:
    moveBuiltinSql('pg_export_snapshot', '') +
    sqlFile('features/exported-snapshots/schema.sql', { snapshotsPerNode: String(snapshotsPerNode) }),
  statements: { classify },
  inThread: ({ node }) => ({ session: (session) => importHooks(session, node) }),
}
