import { equal } from 'node:assert/strict'
import { test, type TestContext } from 'node:test'
import { setImmediate as settle } from 'node:timers/promises'
import { lockLeaseMs } from '../../../core/write-nodes.ts'
import { renewLease } from './parked-lease.ts'

async function pass({ mock }: TestContext, ms: number): Promise<void> {
  for (let left = ms; left > 0; left -= 500) {
    mock.timers.tick(500)
    await settle()
  }
}

test('a move outlasts the lease while renewals succeed, and ends before the lease if they fail', async (context) => {
  context.mock.timers.enable({ apis: ['setTimeout'] })
  let isReachable = true
  using lease = renewLease(performance.now(), async () => isReachable, [])
  await pass(context, 2 * lockLeaseMs)
  equal(lease.signal.aborted, false)
  isReachable = false
  await pass(context, lockLeaseMs - 2_000)
  equal(lease.signal.aborted, true)
})

test('a move that has ended renews nothing', async (context) => {
  context.mock.timers.enable({ apis: ['setTimeout'] })
  const parking = Promise.withResolvers<boolean>()
  const park = context.mock.fn(() => parking.promise)
  const lease = renewLease(performance.now(), park, [])
  await pass(context, 3_000)
  lease[Symbol.dispose]()
  parking.resolve(true)
  await pass(context, 2 * lockLeaseMs)
  equal(park.mock.callCount(), 1)
  equal(lease.signal.aborted, false)
})
