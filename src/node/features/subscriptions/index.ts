/** Inbound logical replication (subscriptions.ts). */
import { serviceKey, sqlFile, subscriptionsMax, type Feature } from '../../feature-api.ts'
import { subscriptionHooks } from './change.ts'
import type { Publishers } from './contract.ts'
import { classifySubscription } from './statement.ts'
import { createSubscriptions } from './subscriptions.ts'

const service = serviceKey<Publishers>('subscriptions')

export const subscriptions: Feature = {
  sql: sqlFile('features/subscriptions/schema.sql', { subscriptionsMax }),
  statements: { classify: classifySubscription },
  open(host) {
    const running = createSubscriptions({
      ...host,
      database: host.name,
      connect: () => host.server.connect('subscription', host.name, host.onLost),
      nodeApi: host.openNodeApi,
      isPrimary: () => host.topology().isPrimary,
      cancel: (pid) => host.inspector.cancel(pid),
    })
    host.onClose(() => running.close())
    return {
      poll: () => running.poll(),
      serve: () => ({ service: service.provide(running.publishers) }),
    }
  },
  inThread(host) {
    const main = host.remote(service)
    const publishers: Publishers = {
      prepare: (request, facts) => main.call('prepare', request, facts),
      dropSlot: (facts) => main.call('dropSlot', facts),
    }
    return { session: (session) => subscriptionHooks(session, publishers) }
  },
}
