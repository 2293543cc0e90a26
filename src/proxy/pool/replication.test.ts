import { deepEqual, rejects } from 'node:assert/strict'
import { Socket } from 'node:net'
import { test } from 'node:test'
import type { NodeLogin } from '../../login/node-login.ts'
import { agentGreeting } from '../../wire/pgwire/agent-greeting.ts'
import type { Target } from '../contract.ts'
import { connectForReplication } from './replication.ts'
import { fakeCluster } from './testing/fake-node.ts'

const greetingOfPreviousRelease: [string, string][] = [['allwrite.position', '1']]

test('a replication client never reaches a node of the previous release, which would create a slot of its own', async () => {
  await using fakes = await fakeCluster(2)
  const sockets = new Map<number, Socket>()
  const loginWith = (upgraded: readonly number[]) => async (target: Target) => {
    const greeting = upgraded.includes(target.node) ? agentGreeting(1) : greetingOfPreviousRelease
    const socket = sockets.set(target.node, new Socket()).get(target.node)
    return { socket, parameters: new Map([['TimeZone', 'UTC'], ...greeting]) } as unknown as NodeLogin
  }
  const first = fakes.routes.at(1, false)
  await rejects(connectForReplication(fakes.routes, first, loginWith([])), { sqlState: '0A000' })
  const { target, parameters } = await connectForReplication(fakes.routes, first, loginWith([2]))
  deepEqual([target.node, [...parameters.keys()]], [2, ['TimeZone']])
  deepEqual([sockets.get(1)?.destroyed, sockets.get(2)?.destroyed], [true, false])
})
