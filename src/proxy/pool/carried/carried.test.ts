import { deepEqual, equal } from 'node:assert/strict'
import { test, type TestContext } from 'node:test'
import { setImmediate as nextTick } from 'node:timers/promises'
import type { AllwriteError } from '../../../core/errors.ts'
import type { ServerConnection } from '../connections/server-connection.ts'
import { CarriedState } from './carried.ts'

/** A lock holder has lost its connection during a request, whose outcome never arrives. */
function suspendHolder(context: TestContext) {
  context.mock.timers.enable({ apis: ['setTimeout'] })
  const cluster = { parks: 0, isReachable: true, errors: [] as string[] }
  const routes = { any: () => ({}), onReport: () => () => undefined }
  const siblings = { call: async () => (cluster.parks++, [cluster.isReachable]) }
  const session = {
    poolKey: { database: 'shop' },
    context: { routes, siblings, outcome: () => new Promise(() => undefined) },
    killAtOnce: ({ sqlState }: AllwriteError) => cluster.errors.push(sqlState),
  }
  const carried = new CarriedState(session as never)
  carried.locks.reconcile(new Set(['1:7:f']))
  carried.suspend({ id: 'a', target: { node: 1 }, destroy: () => undefined } as unknown as ServerConnection, true)
  const wait = async (seconds: number): Promise<void> => {
    for (await nextTick(); seconds-- > 0; await nextTick()) context.mock.timers.tick(1_000)
  }
  return { cluster, carried, wait }
}

test('a session keeps its locks parked while it waits for an outcome, and no longer than it is suspended', async (context) => {
  const { cluster, carried, wait } = suspendHolder(context)
  await wait(21)
  deepEqual([cluster.parks, cluster.errors], [11, []])
  carried.endSuspension()
  await wait(20)
  equal(cluster.parks, 11)
})

test('a session that cannot renew them ends before they expire, even during that wait', async (context) => {
  const { cluster, wait } = suspendHolder(context)
  await wait(1)
  cluster.isReachable = false
  await wait(10)
  deepEqual(cluster.errors, ['57P01'])
})
