/** Backups across a regional failover, while the partitioned old primary keeps writing to the same destination. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { chmodSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { allwriteBin, needsCluster } from '#testing/cluster.ts'
import { buildRelease, needsRelease } from '#testing/releases.ts'
import type { Machine } from '#testing/test-bed/machines.ts'
import { createTestBed, enterTestBed, needsTestBed } from '#testing/test-bed/network-namespaces.ts'
import { startRegions } from '#testing/test-bed/regions.ts'
import { run } from '#testing/tools.ts'
import { until } from '#testing/wait.ts'
import { allwrite, query, restore, untilArchived, untilBackups } from './backup-checks.ts'

const skip = needsCluster || needsTestBed || needsRelease('0bab007e')
// The test bed has no access to the package registry.
const released = skip === false ? await buildRelease('0bab007e') : ''
if (skip === false) enterTestBed()

/** Runs `backup --follow` on a machine. */
const follow = (t: TestContext, { host, cluster }: Machine, destination: string) => {
  const [program, ...words] = [...host.enter, allwriteBin, 'backup', '--follow', '--to', destination]
  const child = spawn(program, [...words, '--data', cluster.dir])
  t.after(() => child.kill('SIGKILL'))
  let output = ''
  child.stderr.setEncoding('utf8').on('data', (text: string) => (output += text))
  const exited = once(child, 'exit')
  return {
    async untilOutput(pattern: RegExp): Promise<void> {
      await until(`the follower prints ${pattern}`, () => pattern.test(output) || child.exitCode !== null, {
        msMax: 180_000,
      })
      assert.equal(child.exitCode, null, output)
    },
    async stop(): Promise<void> {
      child.kill('SIGTERM')
      assert.deepEqual(await exited, [0, null], output)
    },
  }
}

const notesIn = async (from: string, ...words: string[]): Promise<unknown[]> => {
  await using restored = await restore(from, ...words)
  return await query(restored.url, 'select text from note order by 1')
}

test(
  'backups continue after a failover, and a restore omits the abandoned commits',
  { skip, timeout: 600_000 },
  async (t) => {
    const root = mkdtempSync(join(tmpdir(), 'allwrite-failover-'))
    chmodSync(root, 0o755)
    t.after(() => rmSync(root, { recursive: true, force: true }))
    const [scheduled, followed] = [join(root, 'scheduled'), join(root, 'followed')]
    const bed = createTestBed(2)
    {
      await using regions = await startRegions(bed, ['us', 'eu'], ['--backup-to', scheduled, '--backup-every', '1d'])
      const [us, eu] = [regions.machines[0]!, regions.machines[1]!]
      const note = ({ cluster }: Machine, text: string) => query(cluster.url, `insert into note values ('${text}')`)
      // This follower's machine loses its journal and its node when it returns.
      const follower = follow(t, us, followed)
      await follower.untilOutput(/following/)
      await untilBackups(eu.cluster, 'there is a backup', ({ lastBackup }) => lastBackup !== null)
      await query(eu.cluster.url, 'create table note (text text primary key)')
      await note(eu, '1 before')

      // Only the primary region writes to the follower's destination, so it would not learn of a failover.
      const isInDoubt = async (place: string): Promise<boolean> =>
        /region "eu" does not write/.test((await run(allwriteBin, ['backup', 'list', '--quick', place])).stderr)
      await until('both regions are recorded', async () => (await isInDoubt(followed)) && !(await isInDoubt(scheduled)))
      const refused = await run(allwriteBin, ['restore', '--from', followed, '--to', join(root, 'refused')])
      assert.match(refused.stderr, /cannot tell whether .* has the surviving history[^]*--history \w+/)

      regions.cutOff('us')
      await note(us, '2 lost')
      await eu.cluster.command(['region', 'failover', 'eu', '--allow-data-loss'], 120_000)
      await note(eu, '2 after')
      await untilArchived(eu.cluster, 'm2')
      await note(us, '3 lost')
      await untilArchived(us.cluster, 'm1')

      bed.heal()
      await follower.untilOutput(/a failover has replaced the journal[^]*following/)
      await untilArchived(us.cluster, 'm2')
      await untilBackups(us.cluster, 'no failure remains', ({ failures }) => failures.length === 0)
      await follower.stop()
    }

    const listing = await allwrite('backup', 'list', scheduled)
    t.diagnostic(listing)
    assert.equal(listing.match(/ MiB /g)?.length, 1, 'the new history continues from the earlier base backup')
    assert.match(await allwrite('backup', 'verify', followed), /can be restored[^]*abandoned by a failover: positions/)
    assert.deepEqual(await notesIn(scheduled), ['1 before', '2 after'])
    assert.deepEqual(await notesIn(followed), ['1 before', '2 after'])
    const abandoned = /--history (\w+)/.exec(listing)?.[1] ?? ''
    assert.deepEqual(await notesIn(scheduled, '--history', abandoned), ['1 before', '2 lost', '3 lost'])
    const old = await run(released, ['restore', '--from', scheduled, '--to', join(root, 'by-release')])
    assert.match(old.stderr, /was written by a newer Allwrite/)
  },
)
