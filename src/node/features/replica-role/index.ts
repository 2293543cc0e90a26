/**
 * Handles sessions with `session_replication_role = replica`, by deciding which of their statements must still fire
 * triggers (schema.sql).
 *
 * @module
 */
import { sqlFile, type Feature, type Plan, type SessionHandle, type SessionHooks } from '../../feature-api.ts'

/** Whether a statement is replicated only if ordinary triggers fire. */
const needsTriggers = ({ statement }: Plan): boolean => statement?.kind === 'journaled' || statement?.tag === 'NOTIFY'

export function replicaRoleHooks(session: SessionHandle): SessionHooks {
  /** The last transaction that may have been switched to `local`. */
  let switched: SessionHandle['work'] | undefined
  return {
    // Selects the replication role for these statements. The call is sent before them, in the same tick.
    withStatements(plans) {
      if (!session.settings.mayBeReplica || plans.length === 0) return undefined
      if (session.state !== 'implicit' && session.state !== 'explicit') return undefined
      const firesTriggers = plans.some(needsTriggers)
      if (firesTriggers) switched = session.work
      // A call takes the transaction's snapshot, so it must not precede an initial SET TRANSACTION or LOCK TABLE.
      return switched === session.work ? session.call('as_replica', [firesTriggers ? 'f' : 't']) : undefined
    },
    // Switch from `replica` to `local`, because the capture depends on triggers.
    beforeCommit: () =>
      session.settings.mayBeReplica ? session.call('as_replica', ['f']).then(() => undefined) : undefined,
  }
}

export const replicaRole: Feature = {
  sql: sqlFile('features/replica-role/schema.sql'),
  inThread: () => ({ session: replicaRoleHooks }),
}
