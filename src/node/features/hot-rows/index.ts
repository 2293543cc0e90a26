/** Forwards contended autocommit statements to their table's affinity node (write-forwarder.ts). */
import { proxyKeys } from '../../../login/proxy-token.ts'
import type { Feature } from '../../feature-api.ts'
import { WriteForwarder } from './write-forwarder.ts'

export const hotRows: Feature = {
  serve(host) {
    const forwarding = new WriteForwarder({
      node: host.node,
      database: host.name,
      id: host.database,
      order: host.order,
      addresses: () => host.addresses().filter(({ node }) => host.topology().isInPrimary(node)),
      vouchKey: proxyKeys(host.secrets).vouchKey,
      nodeApi: host.nodeApi,
      counts: () => host.submissions.counts,
      internal: () => host.connectInternal('visits'),
      now: host.now,
    })
    host.onClose(() => forwarding.close())
    return { forwarding }
  },
}
