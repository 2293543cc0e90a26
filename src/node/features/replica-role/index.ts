/**
 * Handles sessions with `session_replication_role = replica`, by deciding which of their statements must still fire
 * triggers (schema.sql).
 *
 * @module
 */
import { sqlFile, type Feature, type Plan, type SessionHandle, type SessionHooks } from '../../feature-api.ts'

/** Whether a statement is replicated only if triggers fire. This applies to DDL, TRUNCATE and NOTIFY. */
const needsTriggers = ({ kind, changes, statement }: Plan): boolean =>
  kind !== 'copy' && (changes?.schema === true || statement?.tag === 'TRUNCATE TABLE' || statement?.tag === 'NOTIFY')

/**
 * Selects the replication role for these statements. The call is sent before them, in the same tick. Returns undefined
 * if no call is needed.
 */
function selectReplicationRole(session: SessionHandle, plans: readonly Plan[]): Promise<unknown> | undefined {
  if (!session.settings.mayBeReplica || plans.length === 0) return undefined
  if (session.state !== 'implicit' && session.state !== 'explicit') return undefined
  return session.call('as_replica', [plans.some(needsTriggers) ? 'f' : 't'])
}

export const replicaRoleHooks = (session: SessionHandle): SessionHooks => ({
  withStatements: (plans) => selectReplicationRole(session, plans),
  // Switch from `replica` to `local`, because the capture depends on triggers.
  beforeCommit: () =>
    session.settings.mayBeReplica ? session.call('as_replica', ['f']).then(() => undefined) : undefined,
})

export const replicaRole: Feature = {
  sql: sqlFile('features/replica-role/schema.sql'),
  inThread: () => ({ session: replicaRoleHooks }),
}
