/** Forwards contended autocommit statements to their table's affinity node (write-forwarder.ts). */
import { proxyKeys } from '../../../login/proxy-token.ts'
import { serviceKey, type Feature } from '../../feature-api.ts'
import { Affinity } from './affinity.ts'
import { WriteForwarder } from './write-forwarder.ts'

const service = serviceKey<Affinity>('hot rows')

export const hotRows: Feature = {
  serve(host) {
    const affinity = new Affinity(host)
    return { forwarding: affinity, service: service.provide(affinity) }
  },
  inThread(host) {
    const forwarding = new WriteForwarder({
      database: host.name,
      affinity: host.remote(service),
      vouchKey: proxyKeys(host.secrets).vouchKey,
      nodeApi: host.nodeApi,
      now: () => performance.now(),
    })
    host.onClose(() => forwarding.close())
    return { forwarding }
  },
}
