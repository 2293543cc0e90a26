/** The loss of a primary region that has an RPO bound, and whose machine is removed before it returns. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { allwriteBin, needsCluster } from '#testing/cluster.ts'
import { createTestBed, enterTestBed, needsTestBed } from '#testing/test-bed/network-namespaces.ts'
import { startRegions } from '#testing/test-bed/regions.ts'
import { until } from '#testing/wait.ts'

const skip = needsCluster || needsTestBed
if (skip === false) enterTestBed()

test(
  'a primary that the RPO bound has stopped fails its health checks, and lists its lost commits after its removal',
  { skip, timeout: 900_000 },
  async () => {
    const bed = createTestBed(2)
    await using regions = await startRegions(bed, ['us', 'eu'])
    const [us, eu] = [regions.machines[0]!.cluster, regions.machines[1]!.cluster]
    const statusOf = async (cluster: typeof us) => JSON.parse(await cluster.command(['status', '--json']))
    const { http } = await statusOf(us)
    const health = (): Promise<number[]> =>
      Promise.all(['/readiness', '/region/primary', '/liveness'].map(async (path) => (await fetch(http + path)).status))
    await us.command(['region', 'rpo', '10s'])
    await until('the secondary knows the bound', async () => (await statusOf(eu)).rpoMs === 10_000)
    assert.deepEqual(await health(), [200, 200, 200])

    await withClient(us.url, async (client) => {
      regions.cutOff('eu')
      await client.query("insert into load (id, node) values ('acknowledged and lost', 1)")
    })
    assert.match(await eu.command(['region', 'failover', 'eu']), /will be lost[^]*Nothing was changed/)
    await eu.command(['region', 'failover', 'eu', '--allow-data-loss'])
    assert.deepEqual(await health(), [503, 503, 200])
    await assert.rejects(
      withClient(us.url, () => Promise.resolve()),
      { code: '57P03' },
    )
    assert.match(await eu.command(['status']), /RPO bound: 10 s, suspended/)

    await us.killEverything()
    await eu.command(['region', 'rpo', 'off'])
    await eu.command(['remove', 'm1', '--for-good'])
    bed.heal()
    await assert.rejects(us.restart(), /was removed from the cluster/)
    assert.match(await us.command(['region', 'lost']), /insert public.load: 1 row\n1 lost transaction$/m)

    // With a peer list, the next start moves the data aside, and then waits for its peers.
    const secret = join(us.dir, '..', 'secret')
    writeFileSync(secret, 's'.repeat(32))
    const peers = ['--peers', '127.0.0.1,127.0.0.1:1', '--address', '127.0.0.1', '--secret-file', secret]
    const waiting = spawn(allwriteBin, ['up', '--data', us.dir, ...peers], { stdio: 'ignore' })
    const exited = once(waiting, 'exit')
    await until('the data has moved', () => !existsSync(join(us.dir, 'machines.json'))).finally(() => waiting.kill())
    await exited
    assert.match(await us.command(['region', 'lost']), /insert public.load: 1 row\n1 lost transaction$/m)
  },
)
