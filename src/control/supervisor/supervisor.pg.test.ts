// test:full only: too slow for every commit.
import { deepEqual, equal, match, notEqual, ok, rejects } from 'node:assert/strict'
import { once } from 'node:events'
import { existsSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:net'
import { join } from 'node:path'
import { afterEach, beforeEach, test } from 'node:test'
import { fileURLToPath } from 'node:url'
import { existingRuntimeDir, processAlive, processesOf } from '../../postgres/index.ts'
import { readAgentConfig } from '../processes/agent-config.ts'
import { openClusterDir, pathsOf, readClusterFile } from '../data-dir/cluster-dir.ts'
import { requestSupervisor } from '../control-socket/client.ts'
import type { SupervisorEvent } from '../events.ts'
import type { UpOptions } from '../config/options.ts'
import { agentPid, freshOptions, namesOf, programs, proxySees, until } from '../testing/supervisor-fixtures.ts'
import { startSupervisor } from './supervisor.ts'

let root = ''
let options: UpOptions
let events: SupervisorEvent[] = []
const report = (event: SupervisorEvent) => void events.push(event)
const told = (words: RegExp): boolean => events.some((event) => event.event === 'progress' && words.test(event.text))

beforeEach(async () => {
  ;({ root, options } = await freshOptions())
  events = []
})

afterEach(() => rmSync(root, { recursive: true, force: true }))

test('a cluster starts, responds to commands, restarts processes that die, and leaves nothing behind when it stops', async () => {
  const supervisor = await startSupervisor(options, programs, report)
  const base = options.basePort ?? 0
  const ready = events.find((event) => event.event === 'ready')
  match(ready?.cluster ?? '', new RegExp(`^postgresql://postgres:[\\w-]{32}@127\\.0\\.0\\.1:${base}/postgres$`))
  deepEqual(
    ready?.nodes.map(({ id, url, dataDir }) => [id, new URL(url).port, dataDir.endsWith(`/${id}/pgdata`)]),
    [
      ['n1', String(base + 11), true],
      ['n2', String(base + 12), true],
    ],
  )
  deepEqual(
    [ready?.reader, ready?.proxy, ready?.http].map((url) => new URL(url ?? '').port),
    [base + 1, base + 2, base + 3].map(String),
  )

  // Only the owner can read the secrets.
  const paths = pathsOf(supervisor.status().dir)
  equal(statSync(paths.secret).mode & 0o777, 0o600)
  equal(statSync(join(paths.node(1), 'agent.json')).mode & 0o777, 0o600)
  const config = readAgentConfig(join(paths.node(2), 'agent.json'))
  deepEqual([config.node, config.listenPort, config.fsync], [2, base + 12, false])
  ok(existsSync(join(config.templateDir ?? '', 'PG_VERSION')))

  // Request the status through the control socket.
  const asked = await until('positions are known', () => supervisor.status().nodes[1]?.position === 20 && true).then(
    () => requestSupervisor(options.dir, 'status'),
  )
  equal(asked?.state, 'up')
  deepEqual(
    asked?.nodes.map(({ state, position, lag }) => [state, position, lag]),
    [
      ['serving', 10, 30],
      ['serving', 20, 20],
    ],
  )
  await until('the proxy sees the node states', () => proxySees(options.dir) === 'n1 serving, n2 serving')

  // A second supervisor is rejected.
  await rejects(startSupervisor(options, programs, report), /is already running/)

  // An agent that dies is restarted with a new process ID.
  const first = agentPid(supervisor, 1) ?? 0
  process.kill(first, 'SIGKILL')
  const second = await until('n1 is back', () => {
    const pid = agentPid(supervisor, 1)
    return pid !== first && supervisor.status().nodes[0]?.state === 'serving' && pid
  })
  notEqual(second, first)

  // A killed node stays down, and the proxy is notified.
  await requestSupervisor(options.dir, { command: 'kill', node: 'n2' })
  equal(supervisor.status().nodes[1]?.state, 'down')
  await until('the proxy sees the node states', () => proxySees(options.dir) === 'n1 serving, n2 dead')
  await requestSupervisor(options.dir, { command: 'start', node: 'n2' })
  await until('n2 is back', () => proxySees(options.dir) === 'n1 serving, n2 serving')
  await rejects(requestSupervisor(options.dir, { command: 'kill', node: 'n7' }), /there is no node n7/)

  const pids = supervisor.status().nodes.map((node) => node.agentPid ?? 0)
  await requestSupervisor(options.dir, 'stop')
  await supervisor.stopped
  equal(events.at(-1)?.event, 'stopped')
  deepEqual(pids.filter(processAlive), [])
  equal(existingRuntimeDir(options.dir), undefined)
  equal(await requestSupervisor(options.dir, 'status'), undefined)

  // The membership persists. A different --nodes applies only to new clusters, and the supervisor says so.
  const again = await startSupervisor({ ...options, nodes: 3 }, programs, report)
  ok(told(/has 2 nodes; --nodes applies only to a new cluster/))
  equal(again.status().nodes.length, 2)
  equal(again.status().cluster, ready?.cluster, 'the same password')
  await again.stop()
})

test('adding and removing nodes never reuses a number, and the next start completes an interrupted removal', async () => {
  // Use the real journal, because a removed member is fenced in it.
  const journal = fileURLToPath(new URL('../../main/journal.js', import.meta.url))
  const supervisor = await startSupervisor({ ...options, nodes: 1 }, { ...programs, journal }, report)
  const dir = supervisor.status().dir
  const steps: string[] = []
  await rejects(
    supervisor.removeNode(1, () => undefined),
    /cannot remove n1: no other node is serving/,
  )
  await requestSupervisor(dir, { command: 'add', count: 2 }, (text) => steps.push(text))
  deepEqual(steps, ['n2: joining', 'n2: listening', 'n2 is serving', 'n3: joining', 'n3: listening', 'n3 is serving'])
  equal(namesOf(supervisor), 'n1 serving, n2 serving, n3 serving')
  await until('the proxy sees the node states', () => proxySees(options.dir) === 'n1 serving, n2 serving, n3 serving')
  const peersOf = (node: number) =>
    readAgentConfig(join(pathsOf(dir).node(node), 'agent.json')).peers.map((peer) => peer.node)
  deepEqual(
    [peersOf(1), peersOf(3)],
    [
      [2, 3],
      [1, 2],
    ],
    'running nodes are configured with the new peers',
  )

  // Only one operation runs at a time.
  const removal = supervisor.removeNode(2, (text) => steps.push(text))
  await rejects(
    supervisor.addNodes(1, () => undefined),
    /busy: a removal is in progress/,
  )
  await removal
  match(steps.at(-1) ?? '', /n2 was removed from the cluster; its directory was moved to ".*\/removed\/n2-\w+"/)
  deepEqual([peersOf(1), peersOf(3)], [[3], [1]])
  await until('the proxy sees the node states', () => proxySees(options.dir) === 'n1 serving, n3 serving')

  // A node that fails to join is removed, and its number is not reused.
  process.env['ALLWRITE_FIXTURE_DIE'] = 'n4'
  await rejects(
    supervisor.addNodes(1, (text) => steps.push(text)),
    /n4 did not start/,
  )
  delete process.env['ALLWRITE_FIXTURE_DIE']
  match(steps.at(-1) ?? '', /n4 could not join and was removed/)
  await supervisor.addNodes(1, () => undefined)
  equal(namesOf(supervisor), 'n1 serving, n3 serving, n5 serving')

  const taken = createServer().listen((options.basePort ?? 0) + 16, '127.0.0.1')
  await once(taken, 'listening')
  await rejects(
    supervisor.addNodes(1, () => undefined),
    /port \d+ is in use/,
  )
  taken.close()
  await supervisor.stop()

  // Simulate a crash after n3 was removed from the membership but before its directory was moved.
  const path = pathsOf(dir).cluster
  const file = JSON.parse(readFileSync(path, 'utf8'))
  deepEqual(file, { ...file, version: 5, members: [1, 3, 5], nextNode: 6 })
  writeFileSync(path, JSON.stringify({ ...file, members: [1, 5] }))
  const again = await startSupervisor({ ...options, nodes: undefined }, programs, report)
  equal(namesOf(again), 'n1 serving, n5 serving')
  equal(existsSync(pathsOf(dir).node(3)), false)
  deepEqual(
    readdirSync(pathsOf(dir).removed).map((name) => name.split('-')[0]),
    ['n2', 'n3', 'n4'],
  )
  await again.stop()
})

test('a cluster with a version 1 cluster.json keeps its members', async () => {
  const first = await startSupervisor(options, programs, report)
  const { dir } = first.status()
  await first.stop()
  const { basePort, fsync } = JSON.parse(readFileSync(pathsOf(dir).cluster, 'utf8'))
  writeFileSync(pathsOf(dir).cluster, JSON.stringify({ version: 1, nodes: 2, basePort, fsync }))
  const again = await startSupervisor(options, programs, report)
  equal(namesOf(again), 'n1 serving, n2 serving')
  await again.stop()
})

test('nodes restart one at a time, and a failed restart leaves the other nodes untouched', async () => {
  const supervisor = await startSupervisor(options, programs, report)
  const pids = () => [agentPid(supervisor, 1), agentPid(supervisor, 2)]
  const before = pids()
  const down: number[] = []
  const watch = setInterval(
    () => down.push(supervisor.status().nodes.filter(({ state }) => state !== 'serving').length),
    1,
  )
  await supervisor.restartNodes(undefined, undefined, () => undefined)
  clearInterval(watch)
  equal(Math.max(...down), 1, 'at most one node is down at a time')
  equal(namesOf(supervisor), 'n1 serving, n2 serving')
  equal(new Set([...before, ...pids()]).size, 4)

  writeFileSync(join(pathsOf(options.dir).node(1), 'die'), '')
  const kept = agentPid(supervisor, 2)
  await rejects(
    supervisor.restartNodes(undefined, undefined, () => undefined),
    /n1 did not start/,
  )
  equal(agentPid(supervisor, 2), kept)
  equal(namesOf(supervisor), 'n1 down, n2 serving')
  await rejects(
    supervisor.restartNodes([2], undefined, () => undefined),
    /cannot restart n2: no other node is serving/,
  )
  await rejects(
    supervisor.restartNodes([7], undefined, () => undefined),
    /there is no node n7/,
  )
  rmSync(join(pathsOf(options.dir).node(1), 'die'))
  await supervisor.restartNodes([1], undefined, () => undefined)
  equal(namesOf(supervisor), 'n1 serving, n2 serving')
  await supervisor.stop()
})

test('an existing cluster is up while one node is joining and another fails to start', async () => {
  const first = await startSupervisor({ ...options, nodes: 3 }, programs, report)
  const { dir } = first.status()
  await first.stop()
  writeFileSync(join(pathsOf(dir).node(2), 'joins'), '')
  writeFileSync(join(pathsOf(dir).node(3), 'die'), '')
  events = []
  const supervisor = await startSupervisor(options, programs, report)
  const ready = events.find((event) => event.event === 'ready')
  deepEqual(
    ready?.nodes.map(({ state, note }) => [state, note]),
    [
      ['serving', undefined],
      ['joining', 'copying n1'],
      ['down', 'exit code 1'],
    ],
  )
  ok(told(/stays down: n3 did not start/))
  await until('the proxy sees the node states', () => proxySees(options.dir) === 'n1 serving, n2 dead, n3 dead')
  rmSync(join(pathsOf(dir).node(2), 'joins'))
  await until('n2 serves', () => namesOf(supervisor) === 'n1 serving, n2 serving, n3 down')
  await until('the proxy sees the node states', () => proxySees(options.dir) === 'n1 serving, n2 serving, n3 dead')
  await supervisor.stop()
})

test('a port that is in use is reported before any process starts', async () => {
  const port = (options.basePort ?? 0) + 12
  const server = createServer().listen(port, '127.0.0.1')
  await once(server, 'listening')
  await rejects(startSupervisor(options, programs, report), new RegExp(`port ${port} is in use`))
  server.close()
  deepEqual(readdirSync(options.dir).toSorted(), ['run', 'secret'])
})

test('commands find a cluster regardless of TMPDIR, and the status marks nodes that were stopped', async () => {
  const supervisor = await startSupervisor(options, programs, report)
  const before = process.env['TMPDIR']
  process.env['TMPDIR'] = root
  try {
    const steps: string[] = []
    const ask = (command: 'kill' | 'start' | 'stop_node') =>
      requestSupervisor(options.dir, { command, node: 'n2' }, (text) => steps.push(text))
    const killed = await ask('kill')
    deepEqual(
      [killed?.nodes[1]?.state, killed?.nodes[1]?.stopped, killed?.nodes[0]?.stopped],
      ['down', true, undefined],
    )
    equal((await ask('start'))?.nodes[1]?.stopped, undefined)
    await ask('stop_node')
    await ask('stop_node')
    deepEqual(
      steps.map((step) => step.replace(/\([\d.]+ s\)/, '(x s)')),
      [
        'n2 is killed, and stays down until "allwrite start n2"',
        'n2: listening',
        'n2 is serving (x s)',
        'n2: closing sessions as their transactions end',
        'n2 is stopped, and stays down until "allwrite start n2"',
        'n2 was down, and stays down until "allwrite start n2"',
      ],
    )
  } finally {
    if (before === undefined) delete process.env['TMPDIR']
    else process.env['TMPDIR'] = before
    await supervisor.stop()
  }
})

test('a directory with unrelated contents is rejected', async () => {
  await rejects(startSupervisor({ ...options, dir: process.cwd() }, programs, report), /not a cluster's data directory/)
  await rejects(startSupervisor({ ...options, dir: '/proc/none/data' }, programs, report), /could not create directory/)
})

test('if a process cannot start, the whole start fails and the error includes the end of its log', async () => {
  const failing = { ...programs, agent: join(root, 'absent.js') }
  await rejects(startSupervisor(options, failing, report), (error: unknown) => {
    match(String(error), /n\d did not start/)
    return true
  })
  equal(existingRuntimeDir(options.dir), undefined)
  equal(existsSync(pathsOf(options.dir).cluster), false)
  const again = await startSupervisor({ ...options, nodes: 1 }, programs, report)
  equal(namesOf(again), 'n1 serving', 'a failed first start does not fix the number of nodes')
  await again.stop()
  const wishes = { journal: 'etcd://unasked', nodes: 1, basePort: undefined, fsync: undefined }
  const moving = openClusterDir(options.dir, wishes)
  moving.persist()
  equal(readClusterFile(options.dir)?.journal, 'etcd://unasked')
  moving.rollBack()
  equal(readClusterFile(options.dir)?.journal, undefined, 'a failed journal move restores the previous location')
})

test('a cancelled start stops the processes that it started', async () => {
  const cancel = new AbortController()
  const started = startSupervisor(
    options,
    programs,
    (event) => {
      report(event)
      if (event.event === 'node') cancel.abort()
    },
    cancel.signal,
  )
  await rejects(started, /cancelled/)
  deepEqual(processesOf(pathsOf(options.dir).pgData(1)), [])
  equal(existingRuntimeDir(options.dir), undefined)
})

test('a cluster whose sockets are deleted stops with an error, instead of serving only its open connections', async () => {
  const supervisor = await startSupervisor({ ...options, nodes: 1 }, programs, report)
  const pid = agentPid(supervisor, 1) ?? 0
  rmSync(existingRuntimeDir(options.dir) ?? '', { recursive: true })
  await rejects(supervisor.stopped, /the cluster has stopped, because ".*" was deleted/)
  equal(processAlive(pid), false)
})

test('an agent that ignores the request to stop is eventually killed', { timeout: 60_000 }, async () => {
  const supervisor = await startSupervisor({ ...options, nodes: 1 }, programs, report)
  writeFileSync(join(pathsOf(options.dir).node(1), 'deaf'), '')
  const before = agentPid(supervisor, 1) ?? 0
  process.kill(before, 'SIGKILL')
  const pid = await until('n1 is back', () => {
    const now = agentPid(supervisor, 1)
    return now !== before && supervisor.status().nodes[0]?.state === 'serving' && now
  })
  await supervisor.kill()
  equal(processAlive(pid), false)
})
