import { deepEqual, equal, ok } from 'node:assert/strict'
import { test } from 'node:test'
import { setTimeout as delay } from 'node:timers/promises'
import { errorResponse } from '../../../wire/pgwire/errors.ts'
import { fakeCluster, fakePool } from '../testing/fake-node.ts'
import { until } from '../testing/helpers.ts'
import { roleOf, roleRecordSql } from '../../../login/authenticate.ts'
import { ControlConnection } from './control-connection.ts'

test(
  'a closed connection is kept for the full delay, even if others were just deleted',
  { timeout: 20_000 },
  async () => {
    await using fakes = await fakeCluster(1)
    const forgottenAt = new Map<string, number>()
    fakes.node(1).ownScript = (text) => {
      const ids = /forget_connections\('\{([\w,]+)\}'\)/.exec(text)?.[1]
      for (const id of ids?.split(',') ?? []) forgottenAt.set(id, performance.now())
      return undefined
    }
    const forgetMs = 60
    const steward = new ControlConnection({ routes: fakes.routes, ...fakePool(), forgetMs })
    const overAt = new Map<string, number>()
    for (const id of ['first', 'second', 'third', 'fourth']) {
      overAt.set(id, performance.now())
      steward.forget(id)
      await delay(forgetMs / 3)
    }
    while (forgottenAt.size < 4) await delay(5)
    steward.close()
    // A timer may fire a fraction of a millisecond early.
    for (const [id, at] of forgottenAt) ok(at >= (overAt.get(id) ?? 0) + forgetMs - 1, id)
  },
)

test('a dropped database marks no node as failed, and its steward becomes idle', async () => {
  await using fakes = await fakeCluster(3)
  fakes.cluster.dropped.add('gone')
  const failed: number[] = []
  const routes = { ...fakes.routes, failed: ({ node }: { node: number }) => void failed.push(node) }
  const steward = new ControlConnection({ routes, ...fakePool(), database: 'gone', forgetMs: 1 })
  steward.forget('abc')
  equal(steward.idle, false)
  equal(await steward.outcome('abc', 3_600_000), undefined, 'each node is asked once')
  await until(() => steward.idle)
  deepEqual(failed, [])
  steward.close()
})

test('an outcome query is retried after a transient error', async () => {
  await using fakes = await fakeCluster(1)
  fakes.cluster.connections.set('abc', 3)
  let left = 2
  fakes.node(1).ownScript = (text) =>
    text.includes('close_connections') && left-- > 0
      ? errorResponse({ severity: 'ERROR', sqlState: '57014', message: 'canceling statement' })
      : undefined
  const steward = new ControlConnection({ routes: fakes.routes, ...fakePool() })
  equal(await steward.outcome('abc', 5_000), 3)
  equal(left, -1)
  steward.close()
})

test('an outcome query uses the standby connection if the active connection’s node has failed', async () => {
  await using fakes = await fakeCluster(2)
  fakes.cluster.connections.set('abc', 3)
  const steward = new ControlConnection({ routes: fakes.routes, ...fakePool() })
  const logins: number[] = []
  for (const number of [1, 2])
    fakes.node(number).ownScript = (text) => {
      if (text.startsWith('SET allwrite.consistency')) logins.push(number)
      return undefined
    }
  equal(await steward.outcome('abc', 5_000), 3)
  await until(() => logins.length === 2)
  fakes.node(1).kill()
  equal(await steward.outcome('abc', 5_000), 3)
  deepEqual(logins, [1, 2], 'no new connection was opened')
  await fakes.restart(1)
  await until(async () => {
    equal(await steward.outcome('abc', 5_000), 3)
    return logins.length === 3
  })
  deepEqual(logins, [1, 2, 1])
  steward.close()
})

test('if the lookup for a login fails on one node, another node answers it', async () => {
  await using fakes = await fakeCluster(2)
  fakes.node(1).ownScript = (text) =>
    text.startsWith('SELECT') ? errorResponse({ severity: 'ERROR', sqlState: 'XX000', message: 'broken' }) : undefined
  const control = new ControlConnection({ routes: fakes.routes, ...fakePool() })
  equal(roleOf(await control.lookup(roleRecordSql("'app'")).finally(() => control.close()))?.canLogin, true)
})
