import assert from 'node:assert/strict'
import { test } from 'node:test'
import { createManagedEtcd } from './managed-etcd.ts'
import type { Registry } from '../model/registry.ts'

test('a removed machine can read the state of the members while it stops, but gets no address for its journal', () => {
  const registry: Registry = {
    version: 1,
    machines: [{ machine: 1, id: 'first', host: '127.0.0.1', port: 1, etcd: { clients: 2, peers: 3 } }],
    members: [],
    nextMachine: 3,
    nextNode: 1,
  }
  const etcd = createManagedEtcd({
    dir: 'unused',
    bin: null,
    self() {
      throw new Error('this machine was removed')
    },
    listenAt: (host) => host,
    registry: () => registry,
    refreshRegistry: async () => registry,
    isJournalConnected: () => false,
    onPoll: () => undefined,
    lease: () => assert.fail(),
    lacksData: () => false,
    isLive: () => false,
    onProgress: () => undefined,
  })
  assert.deepEqual([etcd.stateOf(1), etcd.stateOf(2)], [{}, {}])
  assert.throws(() => etcd.address(), /was removed/)
})
