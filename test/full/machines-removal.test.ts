/**
 * Membership changes in a cluster of several machines, all on loopback. The tests share one cluster and run in order. Only one machine has a
 * node; the others are witnesses, which hold a vote at a fraction of the cost.
 */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { chmodSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import { connect } from 'node:tls'
import { withClient } from '#testing/client.ts'
import { allwriteBin, needsCluster, startCluster, type Cluster } from '#testing/cluster.ts'
import { needsEtcd } from '#testing/etcd.ts'
import { etcdMembersOf, etcdStatusAt, removeEtcdMember } from '#testing/managed-etcd.ts'
import { isAlive, processesOf, signal } from '#testing/processes.ts'
import { run } from '#testing/tools.ts'
import { until, untilSucceeds } from '#testing/wait.ts'

const skip = needsCluster || needsEtcd
const options = { skip, timeout: 300_000 }
const patiently = { msMax: 120_000, everyMs: 500 }

/** By machine number. */
const machines = new Map<number, Cluster>()
const m = (number: number): Cluster => machines.get(number) ?? assert.fail(`m${number} was not started`)

const joinWitness = async (number: number, via: number): Promise<void> =>
  void machines.set(number, await startCluster({ nodes: 0, room: 2, joins: m(via) }))

/** Returns the voting members according to etcd itself, as `m2=ID`. */
const voters = async (at: number): Promise<readonly string[]> =>
  (await etcdMembersOf(m(at))).flatMap(({ name, id, isLearner }) => (isLearner ? [] : [`${name}=${id}`])).toSorted()

/** Waits until etcd and `status` agree on these voting members, and all of them respond. */
const untilVoters = (at: number, ...names: readonly string[]): Promise<readonly string[]> =>
  untilSucceeds(
    `the voting members are ${names.join(', ')}`,
    async () => {
      const real = await voters(at)
      // A command costs far more than a request to etcd, so it runs only once etcd agrees.
      assert.deepEqual(
        real.map((voter) => voter.split('=')[0]),
        names,
      )
      const shown = [...(await m(at).command(['status'])).matchAll(/^(m\d+) +up +yes +(?!down|\s)/gm)].map(
        ([, name]) => name,
      )
      assert.deepEqual(shown, names)
      return real
    },
    patiently,
  )

/** Repeats the command while the machine still counts as running. Returns its output. */
const remove = (number: number, at: number): Promise<string> =>
  untilSucceeds(
    `m${number} is removed`,
    async () => {
      const args = ['remove', `m${number}`, '--for-good', '--data', m(at).dir]
      const { code, stdout, stderr } = await run(allwriteBin, args, { msMax: 90_000 })
      assert.equal(code, 0, stderr)
      return stdout + stderr
    },
    patiently,
  )

const commit = async (): Promise<void> => {
  await untilSucceeds(
    'a commit succeeds',
    () => withClient(m(1).url, (client) => client.query('insert into t default values')),
    patiently,
  )
}

/** Sends a status request to the link of `target` with the certificate of `caller`; returns the response. */
const askLink = async (target: Cluster, caller: Cluster): Promise<string> => {
  const [ca, cert, key] = ['ca.crt', 'machine.crt', 'machine.key'].map((name) =>
    readFileSync(join(caller.dir, 'tls', name)),
  )
  const stream = connect({ host: '127.0.0.1', port: Number(new URL(target.url).port) + 9, ca, cert, key })
  await once(stream, 'secureConnect')
  stream.write('supervisor\n{"command":"status"}\n')
  return (await stream.toArray().catch(() => [])).join('')
}

before(async () => {
  if (skip !== false) return
  machines.set(1, await startCluster({ nodes: 1, fsync: true, room: 1 }))
  await withClient(m(1).url, (client) => client.query('create table t (id serial primary key)'))
  await joinWitness(2, 1)
  await joinWitness(3, 1)
  await untilVoters(1, 'm1', 'm2', 'm3')
})
after(async () => {
  for (const machine of [...machines.values()].toReversed()) await machine[Symbol.asyncDispose]()
})

test('a machine whose etcd member was removed gets a new one, even if its first attempt fails', options, async () => {
  const earlier = await voters(1)
  const starts = (): number =>
    readFileSync(join(m(3).dir, 'etcd', 'etcd.log'), 'utf8').split('starting an etcd server').length
  const isEtcdDown = (): boolean => !processesOf(m(3).dir).some(({ command }) => command.includes('--data-dir='))
  const startsBefore = starts()
  // The supervisor of m3 notices the removal only when the two remaining members have no quorum.
  signal(m(3).pid, 'SIGSTOP')
  try {
    await removeEtcdMember(m(1), 'm3')
    await until('the removed member has exited', isEtcdDown)
    await m(2).killEverything()
    const hasLeader = (): Promise<boolean> =>
      etcdStatusAt(m(1), m(1)).then(
        ({ leader }) => leader !== 0n,
        () => false,
      )
    await until('m1 has no leader', async () => !(await hasLeader()))
  } finally {
    signal(m(3).pid, 'SIGCONT')
  }
  await until('m3 has tried to start its member', () => starts() > startsBefore && isEtcdDown())
  await m(2).restart()
  assert.notDeepEqual(await untilVoters(1, 'm1', 'm2', 'm3'), earlier)
})

test('a machine that loses its etcd data while it runs gets a new member', options, async () => {
  const earlier = await voters(1)
  const etcd = processesOf(m(3).dir).find(({ command }) => command.includes('--data-dir='))
  assert(etcd)
  signal(etcd.pid, 'SIGSTOP')
  await until(
    'status reports the member',
    async () => /do not respond: m3\n/.test(await m(1).command(['status'])),
    patiently,
  )
  rmSync(join(m(3).dir, 'etcd', 'data'), { recursive: true })
  signal(etcd.pid, 'SIGKILL')
  await until('the member is replaced', async () => (await voters(1)).join() !== earlier.join(), patiently)
  await untilVoters(1, 'm1', 'm2', 'm3')
})

let earlierToken: readonly string[] = []

test('a removal that leaves one voting member warns, and so does status', options, async () => {
  earlierToken = (await m(1).command(['token'])).trim().split(' ').slice(1)
  await m(2).killEverything()
  assert.match(await remove(2, 1), /warning: the cluster is left with one voting member/)
  await untilVoters(1, 'm1')
  assert.match(await m(1).command(['status']), /warning: if m1, the only voting member, fails, commits stop/)
})

test('a removed machine is refused at every start, and no other machine loses its vote', options, async () => {
  await joinWitness(4, 1)
  const earlier = await untilVoters(1, 'm1', 'm3', 'm4')
  for (let start = 0; start < 2; start++) {
    await assert.rejects(
      m(2).restart(),
      /exit 1\n[^]*this machine \(m2\) was removed from the cluster\nDETAIL: .*\nHINT: /,
    )
  }
  await assert.rejects(m(2).command(['status']), /exit 3\n.*was removed from the cluster/)
  assert.deepEqual(await voters(1), earlier)
  await commit()
})

test('the link and etcd of every machine reject the certificate of a removed machine', options, async () => {
  for (const target of [1, 3, 4]) {
    assert.match(await askLink(m(target), m(3)), /"ok":true/)
    assert.equal(await askLink(m(target), m(2)), '')
    await etcdStatusAt(m(target), m(3))
    await assert.rejects(etcdStatusAt(m(target), m(2)), { code: 'unavailable' })
  }
})

test('a token issued before a removal is rejected', options, async (context) => {
  const root = mkdtempSync(join(tmpdir(), 'allwrite-test-'))
  context.after(() => rmSync(root, { recursive: true }))
  chmodSync(root, 0o755)
  const port = new URL(m(2).url).port
  const { code, stderr } = await run(allwriteBin, [...earlierToken, '--witness', '--base-port', port, '--data', root], {
    msMax: 30_000,
  })
  assert.match(stderr, /the token is revoked/)
  assert.equal(code, 1)
})

test(
  'a replacement can join before the removal, and a machine that was removed while frozen stops itself',
  options,
  async () => {
    const frozen = processesOf(m(3).dir, [m(3).pid])
    for (const { pid } of frozen) signal(pid, 'SIGSTOP')
    let earlier: readonly string[]
    try {
      await joinWitness(5, 1)
      assert.doesNotMatch(await remove(3, 1), /warning/)
      earlier = await untilVoters(1, 'm1', 'm4', 'm5')
    } finally {
      for (const { pid } of frozen) signal(pid, 'SIGCONT')
    }
    await until('m3 has stopped', () => !isAlive(m(3).pid) && processesOf(m(3).dir).length === 0, patiently)
    assert(!readdirSync(join(m(3).dir, 'run')).includes('sockets'), 'the supervisor has finished its shutdown')
    await assert.rejects(m(3).restart(), /this machine \(m3\) was removed from the cluster/)
    assert.deepEqual(await voters(1), earlier)
    await commit()
  },
)

test('a machine with an outdated registry removes no member that joined while it was down', options, async () => {
  // m1 decides membership changes when it runs, because it has the lowest number.
  const registry = join(m(1).dir, 'machines.json')
  const outdated = readFileSync(registry)
  await joinWitness(6, 4)
  const members = async (): Promise<readonly bigint[]> =>
    (await etcdMembersOf(m(4))).map(({ id }) => id).toSorted((a, b) => Number(a - b))
  const earlier = await until(
    'm6 is a learner',
    async () => {
      const ids = await members()
      return ids.length === 4 && ids
    },
    patiently,
  )
  await m(1).killEverything()
  writeFileSync(registry, outdated)
  await m(1).restart()
  await until(
    'm1 has polled the member of m6',
    async () => /^m6 +up +no +up /m.test(await m(1).command(['status'])),
    patiently,
  )
  assert.deepEqual(await members(), earlier)
})

test(
  'without a quorum, status claims no votes, and a starting machine names the machines that it waits for',
  options,
  async () => {
    for (const number of [6, 5, 4]) await m(number).killEverything()
    const status = await until(
      'status reports the missing quorum',
      async () => {
        const text = await m(1).command(['status'])
        return /warning: waiting for a quorum.*m4 .*m5 /.test(text) && text
      },
      patiently,
    )
    assert.doesNotMatch(status, / yes /)
    await m(1).killEverything()

    const up = spawn(allwriteBin, ['up', '--data', m(1).dir], { stdio: ['ignore', 'ignore', 'pipe'] })
    const exited = once(up, 'exit')
    let output = ''
    up.stderr.on('data', (chunk) => (output += String(chunk)))
    try {
      await until(
        'm1 says why it waits',
        () => /waiting for a quorum.*No response from m4 \(.*m5 \(/.test(output),
        patiently,
      )
      await m(4).restart()
      await until('m1 reports the quorum', () => output.includes('quorum reached'), patiently)
      await commit()
    } finally {
      up.kill('SIGTERM')
      await exited
    }
  },
)
