/**
 * Tests one machine's etcd journal against real etcd members. The compliance suite runs in etcd-machines.test.ts, and
 * slow tests are in test/full/etcd.test.ts.
 */
import assert from 'node:assert/strict'
import { readFileSync, truncateSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { after, before, describe, test } from 'node:test'
import { nodeId } from '../core/ids.ts'
import { appendId, payloadOf, readAll } from '../journal/testing/compliance.ts'
import type { Journal } from '../journal/contract.ts'
import { parseEtcdAddress } from '../journal/etcd/address.ts'
import { needsEtcd, startEtcd } from './etcd.ts'
import type { TestEtcd } from './etcd.ts'
import { copyOf, openMachine } from './etcd-machine.ts'
import { assertSameEntries, journalProcess, startAppends } from './etcd-process.ts'
import { until } from './wait.ts'

const skip = needsEtcd
let etcd: TestEtcd

const append = async (journal: Journal, first: number, count: number, bytes = 40): Promise<void> => {
  for (let n = first; n < first + count; n++) await journal.append(appendId(1, n), payloadOf(appendId(1, n), bytes))
}

describe('the journal in etcd', { skip }, () => {
  before(async () => {
    etcd = await startEtcd()
  })
  after(() => etcd?.[Symbol.asyncDispose]())

  test('a copy of a machine is rejected while the original runs, and the original is rejected permanently once the copy has taken over', async () => {
    await etcd.wipe()
    await using machine = await openMachine(etcd)
    await append(machine.journal, 0, 3)
    const directory = copyOf(machine)
    await assert.rejects(openMachine(etcd, directory), /in use by a copy of this directory/)
    await machine.stop()
    await using copy = await openMachine(etcd, directory)
    await append(copy.journal, 3, 1)
    assert.equal((await copy.journal.tail()).last, 4)
    await assert.rejects(openMachine(etcd, machine.directory), /taken over by a copy of this directory/)
  })

  test('a new journal requires an empty etcd, and a machine opens only the journal of its own cluster', async () => {
    await etcd.wipe()
    await etcd.put('/registry/pods', 'of somebody else')
    await assert.rejects(openMachine(etcd), /this etcd is in use \(it has the key "\/registry\/pods"/)
    await etcd.wipe()
    await using machine = await openMachine(etcd)
    await append(machine.journal, 0, 3)
    await assert.rejects(openMachine(etcd), /the journal of another cluster/)
    await machine.stop()
    await etcd.wipe()
    await assert.rejects(openMachine(etcd, machine.directory), /does not hold the journal of this cluster/)
  })

  test('a machine recovers its lost newest entries from etcd', async () => {
    await etcd.wipe()
    await using machine = await openMachine(etcd)
    const notes = join(machine.directory, 'etcd.json')
    const noted = readFileSync(notes)
    await Promise.all([...Array(200).keys()].map((n) => append(machine.journal, n, 1)))
    await machine.stop()
    // Simulate a machine that fails before it next records how far it has synced.
    writeFileSync(notes, noted)
    truncateSync(join(machine.directory, `${'1'.padStart(16, '0')}.seg`), 6000)
    await using again = await openMachine(etcd, machine.directory)
    const entries = await readAll(again.journal, 1, 200)
    assert.deepEqual(
      entries.map(({ id }) => id.number),
      [...Array(200).keys()],
    )
    await append(again.journal, 200, 1)
  })

  test('etcd is compacted up to the entries that the machine has on disk, and the machine continues from there', async () => {
    await etcd.wipe()
    await using machine = await openMachine(etcd, undefined, { keptBytesMax: 1000 })
    const begin = await etcd.revision()
    await append(machine.journal, 0, 50, 1000)
    await until('etcd has forgotten the first entries', () => etcd.revisionIsThere(begin).then((isThere) => !isThere))
    await append(machine.journal, 50, 5)
    assert.deepEqual(machine.said, [])
    await machine.stop()
    await using again = await openMachine(etcd, machine.directory)
    assert.equal((await readAll(again.journal, 1, 55)).length, 55)
    assert.deepEqual((await again.journal.tail()).nodes.get(nodeId(1)), { incarnation: 1, number: 54 })
  })

  test('the journal connects over TLS with a client certificate', async () => {
    await using closed = await startEtcd({ members: 1, tls: true })
    await using machine = await openMachine(closed)
    await append(machine.journal, 0, 1)
    assert.equal((await machine.journal.tail()).last, 1)
  })

  test('a compaction by another etcd client is logged and does not stop the journal', async () => {
    await etcd.wipe()
    await using machine = await openMachine(etcd, undefined, { keptBytesMax: 1000 })
    for (let n = 0; machine.said.length === 0; n++) {
      assert.ok(n < 200, 'it is told')
      await append(machine.journal, n, 1, 2000)
      // The journal may already have compacted this revision.
      await etcd
        .compact(await etcd.revision())
        .catch((error: unknown) => assert.match(String(error), /has been compacted/))
      await new Promise((resolve) => setTimeout(resolve, 50))
    }
    assert.match(machine.said.join('\n'), /^error journal: another client is compacting etcd’s history/m)
    assert.equal(machine.failure, undefined)
  })

  test('the journal process switches to the members that its supervisor sends, and loses nothing', async () => {
    await etcd.wipe()
    const [first = '', second = ''] = parseEtcdAddress(etcd.url).members
    await using machine = journalProcess()
    await machine.start({ etcd: `etcd://${first}` })
    const appends = startAppends([machine, machine])
    await until('they append', () => appends.count > 20)
    machine.send({ type: 'etcd', address: `etcd://${second}` })
    await etcd.kill(0)
    const { count } = appends
    await until('they go on', () => appends.count > count + 20)
    await assertSameEntries([machine], await appends.stop())
    etcd.start(0)
  })
})
