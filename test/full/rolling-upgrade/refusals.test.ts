/** The cases in which `allwrite upgrade` must leave a machine running: it refuses to start, or refuses to be interrupted. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { allwriteBin, needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { needsEtcd } from '#testing/etcd.ts'
import { isAlive } from '#testing/processes.ts'
import { buildRelease, needsRelease } from '#testing/releases.ts'
import { until } from '#testing/wait.ts'
import { unversioned } from './previous-release.ts'

/** The commit of release 0.2.0. */
const tooOld = '1a45dd7'

const statusOf = async (cluster: Cluster) => JSON.parse(await cluster.command(['status', '--json']))

test(
  'a witness of release 0.2.0 is not upgraded while it runs, although it has no agent that reveals its release',
  { skip: needsCluster || needsEtcd || needsRelease(tooOld) },
  async () => {
    const bin = await buildRelease(tooOld)
    await using first = await startCluster({ nodes: 1, fsync: true, bin })
    await using witness = await startCluster({ nodes: 0, joins: first, bin })
    await assert.rejects(witness.upgradeOnline(), /cannot replace the processes of a release before 0\.3\.0/)
    assert.equal((await statusOf(witness)).pid, witness.pid, 'the supervisor stays')
  },
)

test('a machine without a quorum is not upgraded', { skip: needsCluster || needsEtcd }, async () => {
  await using voter = await startCluster({ nodes: 1, fsync: true })
  await using witness = await startCluster({ nodes: 0, joins: voter })
  await voter.stop()
  await until(
    'the witness has lost the quorum',
    async () => /waiting for a quorum/.test(await witness.command(['status'])),
    {
      everyMs: 1_000,
    },
  )
  await assert.rejects(witness.upgradeOnline(), /without a quorum\nDETAIL: .*No response from m1/)
  assert.equal((await statusOf(witness)).pid, witness.pid, 'the supervisor stays')
})

test(
  'Ctrl-C after the old supervisor was killed does not leave the machine without a supervisor',
  { skip: needsCluster || needsRelease(unversioned.commit) },
  async () => {
    await using cluster = await startCluster({ nodes: 1, bin: await buildRelease(unversioned.commit) })
    const upgrade = spawn(allwriteBin, ['upgrade', '--data', cluster.dir], { stdio: 'ignore' })
    const exited = once(upgrade, 'exit')
    // The command then waits 3 s for a service manager before it starts the new supervisor.
    await until('the old supervisor is gone', () => !isAlive(cluster.pid))
    upgrade.kill('SIGINT')
    assert.deepEqual(await exited, [0, null])
    // This changes nothing, but makes the test cluster use the new release and its supervisor.
    await cluster.upgradeOnline()
    const { state, release } = await statusOf(cluster)
    assert.equal(state, 'up')
    assert.notEqual(release, undefined, 'only the new release states its version')
    await withClient(cluster.url, (client) => client.query('create table written (id int primary key)'))
  },
)
