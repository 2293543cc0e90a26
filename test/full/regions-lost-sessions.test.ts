/** The sessions and endpoints of both regions after a failover that has lost commits. Nothing else writes, so the new journal stays short. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { withClient } from '#testing/client.ts'
import { needsCluster } from '#testing/cluster.ts'
import { processesOf, signal } from '#testing/processes.ts'
import type { Machine } from '#testing/test-bed/machines.ts'
import { createTestBed, enterTestBed, needsTestBed } from '#testing/test-bed/network-namespaces.ts'
import { readerUrlOf, startRegions } from '#testing/test-bed/regions.ts'
import { waitUntilSettled } from './regions-checks.ts'

const skip = needsCluster || needsTestBed
if (skip === false) enterTestBed()

const insert = 'insert into load (id, node) values (gen_random_uuid(), $1)'

const commitMany = ({ cluster }: Machine) =>
  withClient(cluster.url, async (client) => {
    for (let row = 0; row < 100; row++) await client.query(insert, [-1])
  })

async function assertServing(machine: Machine): Promise<void> {
  const { url, pinnedUrl } = machine.cluster
  for (const writer of [url, pinnedUrl]) await withClient(writer, (client) => client.query(insert, [machine.node]))
  const { rowCount } = await withClient(readerUrlOf(machine), (client) => client.query('select from load limit 1'))
  assert.equal(rowCount, 1)
}

test('after a failover, all endpoints serve', { skip, timeout: 900_000 }, async (context) => {
  const bed = createTestBed(2)
  await using regions = await startRegions(bed, ['us', 'eu'])
  const [us, eu] = [regions.machines[0]!, regions.machines[1]!]
  async function failOver(to: Machine, region: string): Promise<void> {
    await to.cluster.command(['region', 'failover', region, '--allow-data-loss'])
    bed.heal()
    await waitUntilSettled(regions.machines)
  }

  await context.test('the sessions of the old primary end, and those of the new one continue', () =>
    withClient(us.cluster.url, (old) =>
      withClient(eu.cluster.url, async (surviving) => {
        await surviving.query(insert, [0])
        regions.cutOff('eu')
        await commitMany(us)
        await old.query('select from load')
        await failOver(eu, 'eu')
        await assertServing(us)
        await assert.rejects(old.query('select from load'), /connection/i)
        assert.equal((await surviving.query('select from load where node = -1')).rowCount, 0)
      }),
    ),
  )

  await context.test('a session of the new primary ends if it has read lost commits through the pinned endpoint', () =>
    withClient(us.cluster.pinnedUrl, async (reader) => {
      await reader.query('select from load')
      const journal = processesOf(us.cluster.dir).find(({ command }) => command.includes('journal.js '))!
      signal(journal.pid, 'SIGSTOP')
      await commitMany(eu)
      assert.equal((await reader.query('select from load where node = -1')).rowCount, 100)
      regions.cutOff('us')
      signal(journal.pid, 'SIGKILL')
      await failOver(us, 'us')
      await assertServing(us)
      await assert.rejects(reader.query('select from load'), /connection/i)
    }),
  )
})
