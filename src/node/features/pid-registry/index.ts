/** The cluster-wide PID registry (pid-registry.ts). */
import { clusterVersions } from '../../../core/cluster-version.ts'
import { sqlFile, upcallSqlState, type Feature } from '../../feature-api.ts'
import { shareForeignPids } from './foreign-pids.ts'
import { PidRegistry } from './pid-registry.ts'
import { hadSessionsSql, pidRegistryTable } from './rows.ts'

export const pidRegistry: Feature = {
  builtinSql: sqlFile('features/pid-registry/schema.sql', { upcallSqlState }),
  start(node) {
    const share = shareForeignPids(node)
    return {
      async serve(host) {
        const { name, log, pids } = host
        const registry = new PidRegistry({
          ...host.leases('sessions', pidRegistryTable),
          pids,
          mayMove: () => host.clusterVersion() >= clusterVersions['0.6.0'],
          onForeignPid: share,
          onTaken: () => log.warn({ database: name }, 'another node expired the sessions of this unresponsive node'),
        })
        host.onClose(() => registry.close())
        if ((await host.query(hadSessionsSql, [host.node])).length > 0) await registry.releaseStaleRows()
        return { upcalls: (session) => [registry.enter(session)] }
      },
    }
  },
}
