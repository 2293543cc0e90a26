import assert from 'node:assert/strict'
import { test } from 'node:test'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import { needsEtcd } from '#testing/etcd.ts'

test(
  'a node that is added after the first token keeps its number when a machine joins',
  { skip: needsCluster || needsEtcd },
  async () => {
    await using first = await startCluster({ nodes: 1, room: 2, fsync: true })
    await first.command(['token', '--address', '127.0.0.1'])
    await first.command(['add'])
    await using second = await startCluster({ nodes: 1, room: 2, joins: first })
    const { nodes } = JSON.parse(await second.command(['status', '--json']))
    assert.deepEqual(
      nodes.map(({ id, machine }: Record<string, string>) => `${id} on ${machine}`),
      ['n1 on m1', 'n2 on m1', 'n3 on m2'],
    )
  },
)
