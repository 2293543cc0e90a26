/** Inbound logical replication (subscriptions.ts). */
import { sqlFile, subscriptionsMax, type Feature } from '../../feature-api.ts'
import { subscriptionHooks } from './change.ts'
import { classifySubscription } from './statement.ts'
import { createSubscriptions } from './subscriptions.ts'

export const subscriptions: Feature = {
  sql: sqlFile('features/subscriptions/schema.sql', { subscriptionsMax }),
  statements: { classify: classifySubscription },
  open(host) {
    const running = createSubscriptions({
      ...host,
      database: host.name,
      connect: () => host.server.connect('subscription', host.name, () => host.onLost()),
      nodeApi: host.openNodeApi,
      isPrimary: () => host.topology().isPrimary,
      cancel: (pid) => host.inspector.cancel(pid),
    })
    host.onClose(() => running.close())
    return {
      poll: () => running.poll(),
      serve: () => ({ session: (core) => subscriptionHooks(core, running.publishers) }),
    }
  },
}
