/** `allwrite rotate` with regions, whose registry is not in etcd. */
import assert from 'node:assert/strict'
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { allwriteBin, needsCluster as skip, startCluster, type Cluster } from '#testing/cluster.ts'
import { assertNothingLost } from '#testing/convergence.ts'
import { describeErrors, loadTable, startLoad } from '#testing/load.ts'
import { run } from '#testing/tools.ts'
import { until } from '#testing/wait.ts'
import { assertAccepted, copyCredentials } from './rotation-checks.ts'

const read = ({ dir }: Cluster, name: string) => JSON.parse(readFileSync(join(dir, name), 'utf8'))

test(
  'if a machine is removed during a rotation, the keys that it received are replaced too',
  { skip },
  async (context) => {
    const root = mkdtempSync(join(tmpdir(), 'allwrite-rotation-'))
    context.after(() => rmSync(root, { recursive: true, force: true }))
    await using us = await startCluster({ nodes: 1, fsync: true, room: 2, args: ['--region', 'us'] })
    await withClient(us.url, (client) => client.query(loadTable))
    await using eu = await startCluster({ nodes: 1, room: 2, joins: us, args: ['--region', 'eu'] })
    await using lost = await startCluster({ nodes: 0, room: 2, joins: us, args: ['--region', 'eu'] })
    await until('all machines are up', async () => (await eu.command(['status'])).match(/^m\d +up/gm)?.length === 3)
    const old = await copyCredentials(eu, root)

    const load = startLoad([us.url], 1)
    context.after(() => load.stop())
    const rotating = run(allwriteBin, ['rotate', '--data', eu.dir], { msMax: 500_000 })
    await until('the keys are in use', () => read(us, 'machines.json').rotation?.phase === 'use', {
      msMax: 120_000,
      everyMs: 20,
    })
    await lost.killEverything()
    const exposed: string = read(lost, 'rotation-keys.json').next.secret
    await until('m3 is removed', () => us.command(['remove', 'm3', '--for-good']).then(() => true), { msMax: 120_000 })
    const { code, stderr } = await rotating
    await load.stop()
    assert.equal(code, 0, stderr)
    assert.match(stderr, /a machine that had the new keys was removed/)
    assert.deepEqual([load.acknowledged.length > 0, describeErrors(load)], [true, 'none'])

    await us.reload()
    await assertNothingLost(us, load)
    for (const machine of [us, eu]) {
      assert(!Object.values(read(machine, 'secret')).includes(exposed))
      await assertAccepted(machine, old, false)
    }
    await assertAccepted(us, await copyCredentials(eu, root), true)
  },
)
