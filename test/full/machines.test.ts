/**
 * Three machines with a real network between them, which is cut; their processes stop, and die. Clients write at all of them meanwhile.
 * Nobody helps: what was struck is whole again by itself.
 */
import assert from 'node:assert/strict'
import { utimesSync } from 'node:fs'
import { after, before, test } from 'node:test'
import type { TestContext } from 'node:test'
import { fileURLToPath } from 'node:url'
import {
  allMachinesServe,
  allVote,
  assertDoneOnce,
  leaderOf,
  startMachine,
  unguardedLoadTable,
} from '#testing/bed-machines.ts'
import type { Machine } from '#testing/bed-machines.ts'
import { enterBed, makeBed, needsBed } from '#testing/bed.ts'
import type { Bed } from '#testing/bed.ts'
import { withClient } from '#testing/client.ts'
import { needsCluster } from '#testing/cluster.ts'
import { needsEtcd } from '#testing/etcd.ts'
import { describeErrors, startLoad } from '#testing/load.ts'
import type { Load } from '#testing/load.ts'
import { familyOf, processesOf, signal } from '#testing/processes.ts'
import { runFor, until } from '#testing/wait.ts'

const skip = needsCluster || needsEtcd || needsBed
if (skip === false) enterBed()

/** Longer than a machine takes to be given up, ms. */
const cutMs = 8_000

let bed: Bed
const machines: Machine[] = []

before(async () => {
  if (skip !== false) return
  bed = makeBed(3)
  for (const host of bed.hosts) {
    const disks = host.number === 3 ? { journal: 400, n3: 600 } : {}
    machines.push(await startMachine(host, host.number, machines[0], [], disks))
  }
  await allMachinesServe(machines)
  await allVote(machines)
  await withClient(machines[0]!.cluster.url, (client) => client.query(unguardedLoadTable))
})
after(async () => {
  for (const { cluster } of machines.toReversed()) await cluster[Symbol.asyncDispose]()
})

/** The machine whose etcd leads, and the other two. */
const roles = async (): Promise<readonly [Machine, Machine, Machine]> => {
  const leader = await leaderOf(machines)
  const [one, other] = machines.filter((machine) => machine !== leader)
  assert(one && other)
  return [leader, one, other]
}

/** Resolves when each of them has acknowledged more than until now. */
const write = async (load: Load, wanted: readonly Machine[], msMax = 120_000): Promise<void> => {
  const begun = load.acknowledged.length
  const isHere = ({ cluster }: Machine): boolean =>
    load.acknowledged.slice(begun).some(({ node }) => load.urls[node - 1] === cluster.url)
  const names = wanted.map(({ host }) => host.number).join(', ')
  await until(`clients write at ${names}`, () => wanted.every(isHere), { msMax })
}

/** Clients write at these machines while `strike` is under way, and afterwards again. */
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
    await allMachinesServe(machines)
    context.diagnostic(`whole again after ${Math.round(performance.now() - healed)} ms`)
  } finally {
    bed.heal()
    await load.stop()
  }
  context.diagnostic(`${load.acknowledged.length} rows; errors: ${describeErrors(load)}`)
  await assertDoneOnce(machines, load)
}

const options = { skip, timeout: 300_000 }

test(
  'a machine that is cut off reads on, and the others write on, whichever leads the etcd',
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

test('who was cut off for long writes again soon after', options, async (context) => {
  const [, struck] = await roles()
  await underLoad(context, async (load) => {
    bed.partition(struck.host)
    await runFor(30_000)
    bed.heal()
    await write(load, [struck], 10_000)
  })
})

test(
  'a machine that hears others and is not heard, or the other way round, harms nobody for long',
  options,
  async (context) => {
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
  },
)

test('two machines that only hear the third go on with it', options, async (context) => {
  const [leader, one, other] = await roles()
  await underLoad(context, async (load) => {
    bed.cut(leader.host, one.host)
    bed.cut(one.host, leader.host)
    await runFor(cutMs)
    await write(load, [other])
  })
})

test('any process may stand still for a while', options, async (context) => {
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
      const all = processesOf(machine.cluster.dir, [machine.cluster.pid])
      for (const program of programs) {
        const roots = all.filter(({ command }) => program.test(command)).map(({ pid }) => pid)
        assert(roots.length > 0, `${program} runs`)
        const pids = familyOf(roots).map(({ pid }) => pid)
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
  'a machine without power comes back with all that it missed, whichever leads the etcd',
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
  'a machine whose disks are full holds up nobody else, and goes on when there is room',
  options,
  async (context) => {
    const [one, other, struck] = machines
    assert(one && other && struck)
    const disks = [...struck.cluster.disks.values()]
    assert.equal(disks.length, 2)
    await underLoad(context, async (load) => {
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

test('machines are upgraded one after the other, while clients write at all', options, async (context) => {
  const packageFile = fileURLToPath(new URL('../../../package.json', import.meta.url))
  await underLoad(context, async (load) => {
    for (const { node, cluster } of machines) {
      const agent = async () => (await cluster.status()).find(({ id }) => id === `n${node}`)
      const before = (await agent())?.agentPid
      // To the supervisor it is another installation: its file was written anew.
      utimesSync(packageFile, new Date(), new Date())
      signal(cluster.pid, 'SIGKILL')
      await cluster.restart()
      await until(`n${node} runs anew`, async () => {
        const now = await agent()
        return now?.state === 'serving' && now.agentPid !== before
      })
      await write(load, machines)
    }
  })
})

test('a machine that is gone for good is replaced', options, async (context) => {
  const [helper, gone, third] = machines
  assert(helper && gone && third)
  const replace = async (load: Load): Promise<void> => {
    bed.unplug(gone.host)
    await gone.cluster.killEverything()
    await write(load, [helper, third])
    // For a moment it is taken for alive, and such a one is not removed.
    await until('it is removed', () => helper.cluster.command(['remove', 'm2', '--for-good']).then(() => true))
    bed.heal()
    await gone.cluster[Symbol.asyncDispose]()
    machines[1] = await startMachine(gone.host, 4, helper)
  }
  // Clients of its own it has from then on.
  await underLoad(context, replace, [helper, third])
  await allVote(machines)
  await underLoad(context, (load) => write(load, machines))
})
