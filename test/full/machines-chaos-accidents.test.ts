/**
 * An operator's accidents on three machines with a peer list, in random order and under a write load. After each, every
 * acknowledged row must be on every machine, or in the output of `allwrite lost`.
 */
// test:release only: a long random run
import assert from 'node:assert/strict'
import { chmodSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, test, type TestContext } from 'node:test'
import { createRandom, testSeed } from '#core/testing/random.ts'
import { withClient } from '#testing/client.ts'
import { needsCluster } from '#testing/cluster.ts'
import { needsEtcd } from '#testing/etcd.ts'
import { createTestBed, enterTestBed, needsTestBed } from '#testing/test-bed/network-namespaces.ts'
import { runFor, until, untilSucceeds } from '#testing/wait.ts'
import { patiently, typedMachine } from './typed-machine.ts'

enterTestBed()

const skip = needsCluster || needsTestBed || needsEtcd
const bed = skip === false ? createTestBed(4) : undefined
const root = mkdtempSync(join(tmpdir(), 'allwrite-accidents-'))
chmodSync(root, 0o755)
after(() => rmSync(root, { recursive: true, force: true }))

type Machine = ReturnType<typeof typedMachine>
type Three = readonly [Machine, Machine, Machine]

const peers = bed?.hosts
  .slice(0, 3)
  .map(({ address }) => address)
  .join()
const backups = '--backup-to backups --backup-every 1d'
const up = `allwrite up --peers ${peers} --secret-file secret --password-file password ${backups}`
const random = createRandom(testSeed())
const shuffled = <T>(items: readonly T[]): T[] => {
  const left = [...items]
  return items.map(() => left.splice(left.indexOf(random.pick(left)), 1)[0]!)
}

const query = ({ address }: Machine, sql: string) =>
  withClient(`postgresql://postgres:password@${address()}:15432/postgres`, (client) => client.query(sql))
const statusOf = async ({ address }: Machine) =>
  JSON.parse(await (await fetch(`http://${address()}:15435/status`)).text())
const idsOn = async (machine: Machine) =>
  new Set<number>((await query(machine, 'select id from t')).rows.map(({ id }) => id))

const acknowledged: number[] = []
const listed = new Set<number>()
let lastId = 0

const write = async (machine: Machine): Promise<number> => {
  const id = ++lastId
  await query(machine, `insert into t values (${id})`)
  acknowledged.push(id)
  return id
}

/** Writes through each machine until it is disposed of. A writer that gets an error tries again with the next row. */
const startWriters = (machines: Three): AsyncDisposable => {
  const stopping = new AbortController()
  const writers = machines.map(async (machine) => {
    while (!stopping.signal.aborted) await Promise.allSettled([write(machine), runFor(1_000)])
  })
  return {
    async [Symbol.asyncDispose]() {
      stopping.abort()
      await Promise.all(writers)
    },
  }
}

const untilThreeVotes = (machine: Machine) =>
  untilSucceeds(
    'three machines vote',
    async () => {
      const status = await statusOf(machine)
      const states = status.machines.map(
        ({ state, vote, etcd, stopping }: Record<string, string>) => `${state} ${vote} ${etcd} ${stopping}`,
      )
      assert.deepEqual(states, Array(3).fill('up true up undefined'))
      return status
    },
    patiently,
  )

const untilArchived = async (machine: Machine): Promise<void> => {
  const since = Date.now()
  await until(
    'the archive has every commit',
    async () => {
      const asked = Date.now()
      const { backups: state } = await statusOf(machine)
      assert(asked - state.archive.lagMs > since && state.failures.length === 0, JSON.stringify(state))
      return true
    },
    patiently,
  )
}

const wipe = async (machine: Machine): Promise<void> => {
  await machine.powerOff()
  rmSync(machine.dir, { recursive: true })
}

const recover = async (machine: Machine): Promise<void> => {
  await machine.type('allwrite recover --for-good')
  void machine.start(up)
  await machine.untilReady()
  await write(machine)
}

const accidents: Readonly<Record<string, (machines: Three) => Promise<void>>> = {
  async 'two machines return after a recovery, and can reach only the backups'(machines) {
    await using _ = startWriters(machines)
    const [survivor, ...lost] = machines
    await Promise.all(lost.map(({ powerOff }) => powerOff()))
    await survivor.type('allwrite stop --force')
    await recover(survivor)
    bed?.partition(survivor.host)
    for (const machine of lost) void machine.start(up)
    for (const machine of lost) {
      await machine.untilOutput(/waiting: the cluster was recovered without this machine/)
      assert.doesNotMatch(machine.output(), /starting 1 node/)
    }
    // A second recovery must not replace a generation that is still running.
    await untilArchived(survivor)
    await lost[0].stop()
    await lost[0].type('allwrite recover --for-good')
    void lost[0].start(up)
    await lost[0].untilOutput(/checking for 30 s[^]*waiting: the cluster was recovered without this machine/)
    bed?.heal()
  },

  async 'a machine is recovered after a crash, while the others commit behind a partition'(machines) {
    await using _ = startWriters(machines)
    const [survivor, ...others] = machines
    await survivor.powerOff()
    bed?.partition(survivor.host)
    const stale = await untilSucceeds('the others commit', () => write(others[0]), patiently)
    await recover(survivor)
    for (const machine of others) await machine.untilOutput(/the cluster was recovered without this machine/)
    bed?.heal()
    for (const machine of others) await machine.untilOutput(/moved the data from before the recovery/)
    assert(!(await idsOn(survivor)).has(stale))
    assert.match(await others[0].type('allwrite lost'), /^generation \d+: positions[^]*insert public.t: 1 row/m)
  },

  async 'the disks are replaced in turn, each after three votes'(machines) {
    await using _ = startWriters(machines)
    for (const [at, machine] of machines.entries()) {
      const next = machines[(at + 1) % 3]!
      await untilThreeVotes(machine)
      await machine.type('allwrite stop')
      await assert.rejects(next.type('allwrite stop'), /would lose the quorum[^]*--force/)
      await wipe(machine)
      void machine.start(at === 0 ? `${up} --copy-rate 1MB` : up)
      await machine.untilOutput(/joined the cluster/)
      assert.match(await next.type('allwrite status'), /complete copies of the data: 2 of 3[^]*Do not replace/)
      assert.equal((await untilThreeVotes(next)).completeCopies, 3)
    }
  },

  async 'all disks are empty'(machines) {
    await untilArchived(machines[0])
    await Promise.all(machines.map(wipe))
    for (const machine of machines) void machine.start(up)
    const first = machines.find(({ host }) => host.number === 1)!
    await first.untilOutput(/waiting: this machine has no data, but .* holds the backups of cluster.*--restore-from/)
    await Promise.all(machines.map(({ stop }) => stop()))
    for (const machine of machines) void machine.start(`${up} --restore-from backups`)
  },
}

const assertNothingLost = async (machines: readonly Machine[]): Promise<void> => {
  for (const machine of machines) await machine.untilReady()
  for (const machine of machines) {
    await untilThreeVotes(machine)
    await write(machine)
    for (const [, id] of (await machine.type('allwrite lost --json')).matchAll(/"new":\{"id":"(\d+)"/g))
      listed.add(Number(id))
  }
  for (const machine of machines) {
    const present = await idsOn(machine)
    assert.deepEqual(
      acknowledged.filter((id) => !present.has(id) && !listed.has(id)),
      [],
    )
  }
}

const assertStagingCopy = async (context: TestContext, production: Machine): Promise<void> => {
  const staging = typedMachine(context, root, bed!.hosts[3]!)
  await untilArchived(production)
  await write(production)
  await untilArchived(production)
  const [expected, time] = [await idsOn(production), new Date().toISOString()]
  await write(production)
  assert.equal(await staging.start(`allwrite up ${backups} --restore-from backups`), 1)
  assert.match(staging.output(), /a running cluster writes its backups to/)
  const line = `allwrite up --restore-from backups --restore-time ${time}`
  void staging.start(line)
  await staging.untilOutput(/restoring the journal/)
  await staging.powerOff()
  void staging.start(line)
  await staging.untilReady()
  assert.deepEqual(await idsOn(staging), expected)
  assert.notEqual((await statusOf(staging)).clusterId, (await statusOf(production)).clusterId)
}

test(
  'after accidents in random order, every acknowledged row is present or listed',
  { skip, timeout: 2_400_000 },
  async (context) => {
    writeFileSync(join(root, 'secret'), 's'.repeat(32))
    writeFileSync(join(root, 'password'), 'password')
    const machines = bed!.hosts.slice(0, 3).map((host) => typedMachine(context, root, host))
    const first = machines[0]!
    for (const machine of machines) void machine.start(up)
    await first.untilReady()
    await query(first, 'create table t (id int primary key)')
    await assertNothingLost(machines)
    await untilArchived(first)
    const { clusterId } = await statusOf(first)
    for (const [name, accident] of shuffled(Object.entries(accidents))) {
      const [one, two, three] = shuffled(machines)
      console.log(`seed ${testSeed()}, host ${one?.host.number} first: ${name}`)
      // Accidents wait for messages that an earlier one may have caused too.
      for (const machine of machines) machine.clearOutput()
      await accident([one!, two!, three!])
        .then(() => assertNothingLost(machines))
        .catch((thrown: unknown) => {
          for (const machine of machines) console.log(`host ${machine.host.number}:\n${machine.output()}`)
          throw thrown
        })
    }
    for (const status of await Promise.all(machines.map(statusOf)))
      assert.deepEqual([status.clusterId, status.generation], [clusterId, 4])
    await assertStagingCopy(context, first)
  },
)
