/** Process IDs identify one session in a cluster of several machines (src/node/util/process-ids.ts). */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { test } from 'node:test'
import type pg from 'pg'
import { withClient } from '#testing/client.ts'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import { needsEtcd } from '#testing/etcd.ts'
import { until } from '#testing/wait.ts'
import { backendOf } from '../system/rules-cluster.ts'

test(
  'each machine has its own range of PIDs, which all views and functions use',
  { skip: needsCluster || needsEtcd },
  async () => {
    await using first = await startCluster({ nodes: 1, fsync: true, room: 1 })
    await using second = await startCluster({ nodes: 1, room: 1, joins: first })
    await withClient(first.urlOf(1), async (here) => {
      const there = (await second.connect(2)).on('error', () => undefined)
      const [herePid, therePid] = [await backendOf(here), await backendOf(there)]
      assert.deepEqual([herePid >> 22, therePid >> 22], [0, 1])

      const listed = 'select distinct a.pid from allwrite.activity a join pg_locks using (pid) order by 1'
      for (const client of [here, there]) await client.query('begin')
      for (const client of [here, there])
        await until('both are listed', async () => (await client.query(listed)).rowCount === 2)
      assert.deepEqual((await there.query(listed)).rows, [{ pid: herePid }, { pid: therePid }])
      const joined = 'select from pg_stat_ssl join allwrite.sessions using (pid) where pid = pg_backend_pid()'
      assert.equal((await there.query(joined)).rowCount, 1)
      for (const client of [here, there]) await client.query('commit')

      const notified = once(there, 'notification') as Promise<[pg.Notification]>
      await there.query('listen own')
      await there.query('notify own')
      assert.equal((await notified)[0].processId, therePid)

      const terminate = async (pid: number) =>
        (await here.query('select pg_terminate_backend($1, 30000) as sent', [pid])).rows
      assert.deepEqual(await terminate(therePid - 2 ** 22), [{ sent: false }])
      assert.deepEqual(await terminate(therePid), [{ sent: true }])
    })
  },
)
