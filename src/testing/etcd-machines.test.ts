/** Tests several machines that share one journal in etcd. Slow tests are in test/full/etcd.test.ts. */
// test:full only: too slow for every commit.
import assert from 'node:assert/strict'
import { after, before, describe, test } from 'node:test'
import { position } from '../core/ids.ts'
import { appendId, journalCompliance, payloadOf, readAll, assertRejectsWith } from '../journal/testing/compliance.ts'
import type { Journal } from '../journal/contract.ts'
import { removeMachine } from '../journal/etcd/claim.ts'
import { EtcdLog } from '../journal/etcd/log.ts'
import { Member } from '../journal/etcd/member.ts'
import { needsEtcd, startEtcd } from './etcd.ts'
import type { TestEtcd } from './etcd.ts'
import { appendDuringFault, openMachine } from './etcd-machine.ts'
import type { Machine } from './etcd-machine.ts'
import { assertSameEntries, journalProcess, startAppends } from './etcd-process.ts'
import { signal } from './processes.ts'
import { until } from './wait.ts'

const skip = needsEtcd
let etcd: TestEtcd

/** Odd-numbered nodes append on the first machine, and the others on the second. All reads go to the second machine. */
const across = ([first, second]: readonly [Machine, Machine]): Journal => ({
  append: (id, payload, signal) => (id.node % 2 === 1 ? first : second).journal.append(id, payload, signal),
  read: (from, options) => second.journal.read(from, options),
  tail: (signal) => first.journal.tail(signal),
  report: (node, safe) => first.journal.report(node, safe),
  [Symbol.asyncDispose]: async () => undefined,
})

describe('several machines with one journal in etcd', { skip }, () => {
  before(async () => {
    etcd = await startEtcd()
  })
  after(() => etcd?.[Symbol.asyncDispose]())

  if (skip === false) {
    journalCompliance('etcd, two machines', async () => {
      await etcd.wipe()
      const open = async (folders: readonly string[] = []): Promise<[Machine, Machine]> => [
        await openMachine(etcd, folders[0]),
        await openMachine(etcd, folders[1], { machine: 2 }),
      ]
      let machines = await open()
      return {
        journal: across(machines),
        reopen: async () => {
          for (const machine of machines) await machine.stop()
          machines = await open(machines.map(({ directory }) => directory))
          return across(machines)
        },
        async [Symbol.asyncDispose]() {
          for (const machine of machines) await machine[Symbol.asyncDispose]()
        },
      }
    })
  }

  test('a fence appended on another machine voids the later appends of a node, and all machines agree on the positions', async () => {
    await etcd.wipe()
    await using first = await openMachine(etcd)
    await using second = await openMachine(etcd, undefined, { machine: 2 })
    const append = (machine: Machine, number: number, incarnation = 1): Promise<number> => {
      const id = appendId(7, number, incarnation)
      return machine.journal.append(id, payloadOf(id))
    }
    // Keep many appends in flight, so that some reach the log after the fence.
    const appends = Array.from({ length: 300 }, async (_, number) => append(first, number))
    const outcomes = Promise.allSettled(appends)
    await appends[0]
    const fence = await append(second, 0, 2)
    const stored = (await outcomes).filter(({ status }) => status === 'fulfilled').length
    await assertRejectsWith(append(first, 300), 'stale_incarnation')
    assert.equal(await append(second, 1, 2), stored + 2)
    assert.ok(fence <= stored + 1)
    for (const { journal } of [first, second]) {
      assert.equal((await journal.tail()).last, stored + 2)
      const ids = (await readAll(journal, 1, stored + 2)).map(({ id }) => `${id.incarnation}/${id.number}`)
      assert.deepEqual(ids, [...[...Array(stored).keys()].map((number) => `1/${number}`), '2/0', '2/1'])
    }
    // The same must hold when a restart reads the log again.
    await second.stop()
    await using again = await openMachine(etcd, second.directory, { machine: 2 })
    assert.equal((await again.journal.tail()).last, stored + 2)
  })

  test('a removed machine cannot append, whether it keeps running or restarts', async () => {
    await etcd.wipe()
    await using first = await openMachine(etcd)
    await using second = await openMachine(etcd, undefined, { machine: 2 })
    const [one, two] = [appendId(1, 0), appendId(2, 0)]
    await second.journal.append(two, payloadOf(two))
    await removeMachine(etcd.url, 2)
    await removeMachine(etcd.url, 2)
    const giveUp = new AbortController()
    const late = second.journal.append(appendId(2, 1), payloadOf(two), giveUp.signal)
    const failure = await until('its journal process ends', () => second.failure)
    assert.match(failure.message, /no longer allowed to append to the journal in etcd/)
    giveUp.abort()
    await assertRejectsWith(late, 'cancelled')
    await second.stop()
    await assert.rejects(openMachine(etcd, second.directory, { machine: 2 }), /machine 2 was removed from this cluster/)
    assert.equal(await first.journal.append(one, payloadOf(one)), position(2))
  })

  test('a machine that lacks entries compacted from etcd copies them from another machine and continues after them', async () => {
    await etcd.wipe()
    await using first = await openMachine(etcd, undefined, { keptBytesMax: 1000 })
    const append = async (machine: Machine, numbers: readonly number[], node = 1): Promise<void> => {
      await Promise.all(
        numbers.map((n) => machine.journal.append(appendId(node, n), payloadOf(appendId(node, n), 500))),
      )
    }
    const numbers = [...Array(3000).keys()]
    const begin = await etcd.revision()
    await append(first, numbers.slice(0, 1500))
    await until('etcd has forgotten the first entries', async () => !(await etcd.revisionIsThere(begin)))
    await assert.rejects(
      openMachine(etcd, undefined, { machine: 2 }),
      /lacks journal entries that etcd has already compacted/,
    )
    await using second = await openMachine(etcd, undefined, { machine: 3, donors: ['/nowhere', first.socketPath] })
    await append(first, numbers.slice(1500))
    await append(second, [0, 1, 2], 3)
    const last = 3003
    for (const { journal } of [first, second]) assert.equal((await journal.tail()).last, last)
    const [one, other] = await Promise.all([first, second].map(({ journal }) => readAll(journal, 1, last)))
    assert.deepEqual(one, other)
    assert.equal(await second.journal.append(appendId(3, 1), payloadOf(appendId(3, 1))), last - 1)
  })

  test('a file journal migrates into an empty etcd only once, keeping its entries and continuing its positions', async (context) => {
    await etcd.wipe()
    await using first = journalProcess()
    await using second = journalProcess()
    const inEtcd = { etcd: etcd.url, move: true }
    await first.start()
    await assert.rejects(second.start({ ...inEtcd, move: false, dir: `${first.directory}/journal` }), /in use/)
    const appends = startAppends([first, first])
    await until('they append', () => appends.count > 100)
    await first.end()
    await first.start(inEtcd)
    await until('they go on', () => appends.count > 200)
    await second.start({ ...inEtcd, machine: 2, donors: [first.socketPath] })
    appends.add(second)
    await until('both append', () => appends.count > 300)
    const answered = await appends.stop()
    await assertSameEntries([first, second], answered)
    context.diagnostic(`the longest append took ${Math.round(appends.msMax)} ms`)
    await first.end()
    await assert.rejects(first.start(), /is a local copy of a journal in etcd/)
    await etcd.wipe()
    await assert.rejects(first.start(inEtcd), /this etcd does not hold the journal of this cluster/)
  })
})

test(
  'if the leader vanishes, appends continue without waiting for a heartbeat',
  { skip, timeout: 120_000 },
  async (context) => {
    await using three = await startEtcd()
    await using machine = await openMachine(three)
    // Either of these would end the watch on the old leader too, but seconds later.
    context.mock.method(Member.prototype, 'probe', () => undefined)
    const held = Promise.withResolvers<never>()
    using _ = { [Symbol.dispose]: () => held.reject(new Error('the test is over')) }
    const sendHeartbeat = context.mock.method(EtcdLog.prototype, 'sendHeartbeat', () => held.promise)
    await until('the heartbeats have stopped', () => sendHeartbeat.mock.callCount() > 0)
    const leader = await three.leader()
    signal(three.pids[leader]!, 'SIGSTOP')
    await appendDuringFault(machine, async () => undefined)
    await three.kill(leader)
  },
)
