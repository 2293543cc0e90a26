/** Cluster-wide advisory locks (cluster-locks.ts). */
import type { Feature } from '../../feature-api.ts'
import { createClusterLocks } from './cluster-locks.ts'
import { hadLocksSql, lockTable } from './lock-rows.ts'
import { advisoryLocksSql } from './sql.ts'
import { lockScopeOf, takesAdvisoryLock } from './statement.ts'

export const advisoryLocks: Feature = {
  builtinSql: advisoryLocksSql,
  statements: { locksOnly: takesAdvisoryLock, lockScopeOf },
  async serve(host) {
    const { node, name, log } = host
    const locks = createClusterLocks({
      ...host.leases('locks', lockTable),
      now: host.now,
      evict(pid) {
        const status = host.clients.get(pid)?.status
        if (status) status.isEvicted = true
      },
      onTaken: () => log.warn({ database: name }, 'another node expired the advisory locks of this unresponsive node'),
    })
    host.lockReporters.add(locks.lockReports)
    host.onClose(() => {
      host.lockReporters.delete(locks.lockReports)
      locks.close()
    })
    if ((await host.query(hadLocksSql, [node])).length > 0) await locks.releaseStaleLocks()
    return { upcalls: ({ pid, end, isMoving }) => [locks.enter(pid, end), locks.transfer(isMoving)] }
  },
}
