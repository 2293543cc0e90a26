/** The cluster-wide PID registry (pid-registry.ts). */
import { sqlFile, type Feature } from '../../feature-api.ts'
import { createPidRegistry, hadSessionsSql, pidRegistryTable } from './pid-registry.ts'

export const pidRegistry: Feature = {
  builtinSql: sqlFile('features/pid-registry/schema.sql'),
  async serve(host) {
    const { name, log, pidOffset } = host
    const registry = createPidRegistry({
      ...host.leases('sessions', pidRegistryTable),
      onTaken: () => log.warn({ database: name }, 'another node expired the sessions of this unresponsive node'),
    })
    host.onClose(() => registry.close())
    if ((await host.query(hadSessionsSql, [host.node])).length > 0) await registry.deleteStaleRows()
    return { upcalls: ({ pid, end, touched }) => [registry.enter(pid + pidOffset, end, touched)] }
  },
}
