/** Cluster-wide advisory locks (cluster-locks.ts). */
import { clusterVersions } from '../../../core/cluster-version.ts'
import { nodeId } from '../../../core/ids.ts'
import type { Feature, ServingHooks, ServingHost } from '../../feature-api.ts'
import { createClusterLocks } from './cluster-locks.ts'
import { hadLocksSql, lockTable } from './lock-rows.ts'
import { advisoryLocksSql } from './sql.ts'
import { lockScopeOf, takesAdvisoryLock } from './statement.ts'

async function serve(host: ServingHost): Promise<ServingHooks> {
  const { node, name, log } = host
  const locks = createClusterLocks({
    ...host.leases('locks', lockTable),
    now: host.now,
    hasFailed: (other) => host.hasFailed(nodeId(other)),
    hasProxyExited: host.hasProxyExited,
    mayList: () => host.clusterVersion() >= clusterVersions['0.6.0'],
    onTaken: () => log.warn({ database: name }, 'another node expired the advisory locks of this unresponsive node'),
  })
  host.lockReporters.add(locks.lockReports)
  host.goneMachineListeners.add(locks.releaseLocksOf)
  host.onClose(() => {
    host.lockReporters.delete(locks.lockReports)
    host.goneMachineListeners.delete(locks.releaseLocksOf)
    locks.close()
  })
  if ((await host.query(hadLocksSql, [node])).length > 0) await locks.releaseStaleLocks()
  return { upcalls: (session) => [locks.enter(session)] }
}

export const advisoryLocks: Feature = {
  builtinSql: advisoryLocksSql,
  statements: { locksOnly: takesAdvisoryLock, lockScopeOf },
  open({ node, name, query, openNodeApi, log }) {
    let checking: Promise<unknown> | undefined
    // After a restart, the node releases its stale locks without waiting for the database's first client.
    const check = async (): Promise<unknown> => (await query(hadLocksSql, [node])).length > 0 && openNodeApi()
    const warn = (error: unknown): void =>
      log.warn({ err: error, database: name }, 'could not release stale advisory locks')
    return { serve, poll: () => void (checking ??= check().catch(warn)) }
  },
}
