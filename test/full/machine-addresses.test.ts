/** Machines whose addresses are mistyped or change, and machines that start from a peer list. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { chmodSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, test, type TestContext } from 'node:test'
import { withClient } from '#testing/client.ts'
import { needsCluster } from '#testing/cluster.ts'
import { needsEtcd } from '#testing/etcd.ts'
import { createTestBed, enterTestBed, needsTestBed } from '#testing/test-bed/network-namespaces.ts'
import { until } from '#testing/wait.ts'
import { patiently, typedMachine } from './typed-machine.ts'

enterTestBed()

const skip = needsCluster || needsTestBed || needsEtcd
const hosts = skip === false ? createTestBed(7).hosts : []
const root = mkdtempSync(join(tmpdir(), 'allwrite-addresses-'))
chmodSync(root, 0o755)
after(() => rmSync(root, { recursive: true, force: true }))

const machineOn = (context: TestContext, number: number, name?: string) =>
  typedMachine(context, root, hosts[number - 1]!, name)

type Machine = ReturnType<typeof machineOn>

/** Waits until the first machine shows exactly these machines, each with a vote. */
const untilVoters = (machines: readonly Machine[]): Promise<boolean> =>
  until(
    'all machines vote at their addresses',
    async () => {
      const status: { machines: Record<string, string>[] } = JSON.parse(
        await (await fetch(`http://${machines[0]!.address()}:15435/status`)).text(),
      )
      assert.deepEqual(
        status.machines.map(({ address, state, vote, etcd }) => `${address} ${state} ${vote} ${etcd}`).toSorted(),
        machines.map(({ registeredAs }) => `${registeredAs()}:15441 up true up`).toSorted(),
      )
      return true
    },
    patiently,
  )

test(
  'a mistyped address can be corrected, and a machine keeps its vote when its address changes',
  { skip },
  async (context) => {
    const [one, two, three] = [machineOn(context, 1), machineOn(context, 2), machineOn(context, 3)]
    void one.start('allwrite up --nodes 1')
    await one.untilReady()
    await one.type('allwrite token --address db1x')
    const command = (await one.type(`allwrite token --address ${one.address()}`)).trim()
    for (const machine of [two, three]) void machine.start(`${command} --witness`)
    await untilVoters([one, two, three])

    await three.stop()
    three.moveTo(103)
    void three.start('allwrite up')
    await untilVoters([one, two, three])
    assert.match(three.output(), /the address of this machine has changed from \S+\.3 to \S+\.103/)

    await one.stop()
    one.moveTo(101)
    void one.start(`allwrite up --address ${one.address()}`)
    await untilVoters([two, one, three])
    await one.untilReady()
    await one.type('allwrite psql -c "create table moved ()"')
  },
)

test('machines with a peer list keep an existing cluster, and reject a wrong secret', { skip }, async (context) => {
  const [first, old, third] = [machineOn(context, 4, 'db1'), machineOn(context, 5, 'db2'), machineOn(context, 6, 'db3')]
  const names = [first, old, third].map(
    ({ address, registeredAs }) => `${address()} ${registeredAs()} ${registeredAs()}.shop.test\n`,
  )
  writeFileSync(join(root, 'hosts'), `127.0.0.1 localhost\n${names.join('')}`)
  // The test bed has its own mount namespace, so this machine's file is unaffected.
  execFileSync('mount', ['--bind', join(root, 'hosts'), '/etc/hosts'])
  execFileSync('sh', ['-c', '(umask 077; openssl rand -hex 32 > cluster.secret)'], { cwd: root })
  writeFileSync(join(root, 'wrong.secret'), 'w'.repeat(32))
  writeFileSync(join(root, 'password'), 'p@ss word/ü\r\n')
  const up = 'allwrite up --peers db1,db2,db3 --secret-file cluster.secret --listen 0.0.0.0'
  const query = (machine: Machine, sql: string) =>
    withClient(
      `postgresql://postgres:${encodeURIComponent('p@ss word/ü')}@${machine.address()}:15432/postgres`,
      (client) => client.query(sql),
    )

  void old.start('allwrite up --nodes 1 --password-file password')
  await old.untilReady()
  await query(old, 'create table orders as select 1 as id')
  await old.stop()

  assert.equal(await old.start(up.replace('db2,', '')), 1)
  assert.match(old.output(), /restored copy or a clone, start it without --peers/)

  void first.start(up)
  void third.start(up.replace('cluster.secret', 'wrong.secret'))
  await until(
    'the first machine waits',
    () => /db2:15441 \(connect .*db3:15441 \(the two machines have different secrets/.test(first.output()),
    patiently,
  )
  assert.deepEqual([await first.code('/machine/liveness'), await first.code('/readiness')], [200, 503])
  await assert.rejects(first.type('allwrite status'), /is waiting to form or join a cluster: no peer is in a cluster/)
  await third.type('allwrite stop')
  assert.equal(await third.stop(), 0)
  void third.start(up)
  void old.start(up)
  await untilVoters([old, first, third])
  await first.untilReady()
  assert.equal((await query(first, 'select from orders')).rowCount, 1)

  // A removed machine exits once, and joins again at its next start, even if it has missed a rotation.
  await third.stop()
  await old.type(`allwrite remove ${/(m\d) .* db3:/.exec(await old.type('allwrite status'))?.[1]} --for-good`)
  await old.type('allwrite rotate')
  assert.equal(await third.start(up), 1)
  assert.match(third.output(), /was removed from the cluster[^]*With a peer list, start it again/)
  void third.start(up)
  await untilVoters([old, first, third])
  await third.untilReady()
  assert.equal(readdirSync(join(third.dir, 'removed')).length, 1)

  // A machine that has run with a list of its own holds another cluster.
  const trial = machineOn(context, 7)
  const list = join(root, 'peers')
  const upFromFile = up.replace('--peers db1,db2,db3', '--peers-file peers')
  writeFileSync(list, trial.address())
  void trial.start(upFromFile)
  await trial.untilReady()
  writeFileSync(list, `db1,db2,db3,${trial.address()}`)
  await until(
    'the cluster without a majority of the list is not ready',
    async () => (await trial.code('/machine/readiness')) === 503,
    patiently,
  )
  await trial.stop()
  assert.equal(await trial.start(upFromFile), 1)
  assert.match(trial.output(), /this machine and db.* hold different clusters/)

  // All machines can change their names at once, if the old names still resolve.
  const all = [old, first, third]
  const renamed = all.map((machine) => ({ ...machine, registeredAs: () => `${machine.registeredAs()}.shop.test` }))
  const upRenamed = up.replaceAll(/db\d/g, '$&.shop.test')
  await Promise.all(all.map(({ stop }) => stop()))
  for (const machine of all) void machine.start(upRenamed)
  await untilVoters(renamed)
  await old.untilReady()

  // After the loss of two disks, the empty machines wait for the recovery of the survivor.
  await Promise.all([first.stop(), third.stop()])
  await until('the quorum is lost', async () => (await old.code('/machine/readiness')) === 503, patiently)
  for (const machine of [first, third]) {
    rmSync(machine.dir, { recursive: true })
    void machine.start(upRenamed)
  }
  await until('an empty machine reports why it waits', () => /waiting: could not join/.test(first.output()), patiently)
  await old.stop()
  await old.type('allwrite recover --for-good')
  void old.start(upRenamed)
  await untilVoters(renamed)
  await first.untilReady()
  assert.equal((await query(first, 'select from orders')).rowCount, 1)

  // A needless recovery of one machine would supersede the others.
  await third.untilReady()
  await third.stop()
  await assert.rejects(third.type('allwrite recover --for-good'), /the cluster is still running on db/)
  await query(first, 'insert into orders values (2)')
})
