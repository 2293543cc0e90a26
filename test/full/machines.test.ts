/**
 * Three machines on a real network, with partitions and with suspended and killed processes, while clients write on all
 * of them. The cluster must recover without operator action.
 */
import assert from 'node:assert/strict'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import type { TestContext } from 'node:test'
import {
  waitForAllMachinesServing,
  waitForVotingMembers,
  assertWrittenExactlyOnce,
  leaderOf,
  startMachine,
  loadTableWithoutKey,
} from '#testing/test-bed/machines.ts'
import { serverHung, serverLost } from '#testing/agent-errors.ts'
import { installCopy } from '#testing/releases.ts'
import type { Machine } from '#testing/test-bed/machines.ts'
import { enterTestBed, createTestBed, needsTestBed } from '#testing/test-bed/network-namespaces.ts'
import type { TestBed } from '#testing/test-bed/network-namespaces.ts'
import { withClient } from '#testing/client.ts'
import { needsCluster } from '#testing/cluster.ts'
import { needsEtcd } from '#testing/etcd.ts'
import { describeErrors, startLoad } from '#testing/load.ts'
import type { Load } from '#testing/load.ts'
import { withDescendants, processesOf, signal } from '#testing/processes.ts'
import { runFor, until } from '#testing/wait.ts'

const skip = needsCluster || needsEtcd || needsTestBed
if (skip === false) enterTestBed()

/** The duration of a fault, ms. It is longer than it takes for a machine's lease to expire. */
const cutMs = 8_000

let bed: TestBed
const machines: Machine[] = []

before(async () => {
  if (skip !== false) return
  bed = createTestBed(3)
  for (const host of bed.hosts) {
    const disks = host.number === 3 ? { journal: 400, n3: 600 } : {}
    machines.push(await startMachine(host, host.number, machines[0], [], disks))
  }
  await waitForAllMachinesServing(machines)
  await waitForVotingMembers(machines)
  await withClient(machines[0]!.cluster.url, (client) => client.query(loadTableWithoutKey))
})
after(async () => {
  for (const { cluster } of machines.toReversed()) await cluster[Symbol.asyncDispose]()
})

/** Returns the machine with the etcd leader, followed by the other two. */
const roles = async (): Promise<readonly [Machine, Machine, Machine]> => {
  const leader = await leaderOf(machines)
  const [one, other] = machines.filter((machine) => machine !== leader)
  assert(one && other)
  return [leader, one, other]
}

/** Resolves when each of the `wanted` machines has acknowledged a new write. */
const write = async (load: Load, wanted: readonly Machine[], msMax = 120_000): Promise<void> => {
  const begun = load.acknowledged.length
  const isHere = ({ cluster }: Machine): boolean =>
    load.acknowledged.slice(begun).some(({ node }) => load.urls[node - 1] === cluster.url)
  const names = wanted.map(({ host }) => host.number).join(', ')
  await until(`clients write at ${names}`, () => wanted.every(isHere), { msMax })
}

/** Runs `strike` while clients write on these machines, and checks that they can write again afterwards. */
const underLoad = async (
  context: TestContext,
  strike: (load: Load) => Promise<void>,
  writers: readonly Machine[] = machines,
): Promise<void> => {
  const load = startLoad(writers.map(({ cluster }) => cluster.url))
  try {
    await write(load, writers)
    await strike(load)
    bed.heal()
    const healed = performance.now()
    await write(load, writers)
    await waitForAllMachinesServing(machines)
    context.diagnostic(`whole again after ${Math.round(performance.now() - healed)} ms`)
  } finally {
    bed.heal()
    await load.stop()
  }
  context.diagnostic(`${load.acknowledged.length} rows; errors: ${describeErrors(load)}`)
  await assertWrittenExactlyOnce(machines, load)
}

const options = { skip, timeout: 540_000 }

test(
  'a partitioned machine keeps serving reads and the others keep writing, whichever machine has the etcd leader',
  options,
  async (context) => {
    for (const at of [1, 0] as const) {
      const struck = (await roles())[at]
      const others = machines.filter((machine) => machine !== struck)
      await underLoad(context, async (load) => {
        await withClient(struck.nodeUrl, async (client) => {
          bed.partition(struck.host)
          await runFor(cutMs)
          await write(load, others)
          await client.query('select count(*) from load')
        })
      })
    }
  },
)

test('a machine accepts writes again soon after a long partition ends', options, async (context) => {
  const [, struck] = await roles()
  await underLoad(context, async (load) => {
    bed.partition(struck.host)
    await runFor(30_000)
    bed.heal()
    await write(load, [struck], 10_000)
  })
})

test('a one-way partition in either direction causes no lasting outage', options, async (context) => {
  const [leader, one, other] = await roles()
  for (const [from, to] of [
    [leader, one],
    [other, leader],
  ] as const) {
    await underLoad(context, async (load) => {
      bed.cut(from.host, to.host)
      await runFor(cutMs)
      await write(load, [other])
    })
  }
})

test('if two machines can reach only the third, the cluster keeps accepting writes', options, async (context) => {
  const [leader, one, other] = await roles()
  await underLoad(context, async (load) => {
    bed.cut(leader.host, one.host)
    bed.cut(one.host, leader.host)
    await runFor(cutMs)
    await write(load, [other])
  })
})

test('the cluster tolerates a temporary suspension of any process', options, async (context) => {
  const programs = [
    /main\/journal\.js/,
    /main\/agent\.js/,
    /main\/link\.js/,
    /main\/proxy\.js/,
    /^\S*etcd /,
    /postgres .*-D /,
  ]
  const [leader, struck] = await roles()
  await underLoad(context, async (load) => {
    for (const machine of [leader, struck]) {
      machine.cluster.expectErrors(serverHung)
      const all = processesOf(machine.cluster.dir, [machine.cluster.pid])
      for (const program of programs) {
        const roots = all.filter(({ command }) => program.test(command)).map(({ pid }) => pid)
        assert(roots.length > 0, `${program} runs`)
        const pids = withDescendants(roots).map(({ pid }) => pid)
        for (const pid of pids) signal(pid, 'SIGSTOP')
        await write(
          load,
          machines.filter((other) => other !== machine),
        )
        await runFor(2_000)
        for (const pid of pids) signal(pid, 'SIGCONT')
        await write(load, machines)
      }
    }
  })
})

test(
  'a machine that loses power catches up after a restart, whichever machine has the etcd leader',
  options,
  async (context) => {
    for (const at of [0, 1] as const) {
      const struck = (await roles())[at]
      await underLoad(context, async (load) => {
        bed.unplug(struck.host)
        await struck.cluster.killEverything()
        await write(
          load,
          machines.filter((machine) => machine !== struck),
        )
        bed.heal()
        await struck.cluster.restart()
      })
    }
  },
)

test(
  'a machine with full disks does not block the others, and recovers when space is freed',
  options,
  async (context) => {
    const [one, other, struck] = machines
    assert(one && other && struck)
    const disks = [...struck.cluster.disks.values()]
    assert.equal(disks.length, 2)
    await underLoad(context, async (load) => {
      struck.cluster.expectErrors(serverLost)
      for (const disk of disks) disk.fill()
      try {
        await runFor(cutMs)
        await write(load, [one, other])
      } finally {
        for (const disk of disks) disk.free()
      }
    })
  },
)

test('a rolling upgrade of the machines succeeds while clients write on all of them', options, async (context) => {
  const folder = mkdtempSync(join(tmpdir(), 'allwrite-installed-'))
  // The machines run from it until the end of the file.
  process.once('exit', () => rmSync(folder, { recursive: true, force: true }))
  const bin = installCopy(folder)
  await underLoad(context, async (load) => {
    for (const { node, cluster } of machines) {
      const agent = async () => (await cluster.status()).find(({ id }) => id === `n${node}`)
      const before = (await agent())?.agentPid
      await cluster.upgradeOnline(bin)
      await until(`n${node} runs anew`, async () => {
        const now = await agent()
        return now?.state === 'serving' && now.agentPid !== before
      })
      await write(load, machines)
    }
  })
})

test('a permanently lost machine can be replaced', options, async (context) => {
  const [helper, gone, third] = machines
  assert(helper && gone && third)
  const replace = async (load: Load): Promise<void> => {
    bed.unplug(gone.host)
    await gone.cluster.killEverything()
    await write(load, [helper, third])
    // The machine briefly still counts as alive, and a live machine cannot be removed.
    await until('it is removed', () => helper.cluster.command(['remove', 'm2', '--for-good']).then(() => true))
    bed.heal()
    await gone.cluster[Symbol.asyncDispose]()
    machines[1] = await startMachine(gone.host, 4, helper)
  }
  // The replacement gets its own clients only in the second phase.
  await underLoad(context, replace, [helper, third])
  await waitForVotingMembers(machines)
  await underLoad(context, (load) => write(load, machines))
})
