// test:full only: too slow for every commit.
import { deepEqual, equal, ok, rejects } from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:net'
import { dirname, join } from 'node:path'
import { after, afterEach, before, test } from 'node:test'
import {
  terminateProcess,
  existingRuntimeDir,
  isRunning,
  locateBinaries,
  processAlive,
  type FoundProcess,
} from '../../postgres/index.ts'
import { readStatus } from '../cli/commands/status.ts'
import { pathsOf } from '../data-dir/cluster-dir.ts'
import { requestSupervisor } from '../control-socket/client.ts'
import type { SupervisorEvent } from '../events.ts'
import type { UpOptions } from '../config/options.ts'
import { agentPid, freshOptions, namesOf, programs, proxySees, until } from '../testing/supervisor-fixtures.ts'
import { readAgentConfig } from '../processes/agent-config.ts'
import { requestKeptBinaries } from '../upgrade/kept-binaries.ts'
import { agentConfigPath } from '../processes/node-slot.ts'
import { startSupervisor } from './supervisor.ts'
import { findRunningProcesses, stopUnattended } from '../processes/unattended.ts'

let root = ''
/** All tests share one cluster, and each test leaves it stopped. */
let options: UpOptions
let events: SupervisorEvent[] = []
const report = (event: SupervisorEvent) => void events.push(event)
const told = (words: RegExp): boolean => events.some((event) => event.event === 'progress' && words.test(event.text))

before(async () => {
  ;({ root, options } = await freshOptions())
})

afterEach(async () => {
  for (const [name, process] of left()) await terminateProcess(name, process, 1_000)
  events = []
})
after(() => rmSync(root, { recursive: true, force: true }))

/** Returns all running processes of the cluster by name. */
const left = (): ReadonlyMap<string, FoundProcess> => {
  const { helpers, agents } = findRunningProcesses(options.dir) ?? { helpers: [], agents: [] }
  return new Map([...helpers, ...[...agents].map(([node, agent]) => [`n${node}`, agent] as const)])
}

const pidsLeft = () => Object.fromEntries([...left()].map(([name, { pid }]) => [name, pid]))

/** Starts a supervisor in a separate process. Resolves when `isReady` returns true for one of its events. */
const startOther = async (isReady: (event: SupervisorEvent) => boolean) => {
  const code = `
    import { startSupervisor } from '${new URL('supervisor.js', import.meta.url).href}'
    const options = JSON.parse(process.argv[1])
    options.journalRetainBytes = options.journalCapBytes = undefined
    await startSupervisor(options, ${JSON.stringify(programs)}, (event) => process.send(event))`
  const child = spawn(process.execPath, ['--input-type=module', '-e', code, JSON.stringify(options)], {
    stdio: ['ignore', 'inherit', 'inherit', 'ipc'],
  })
  await new Promise<void>((resolve, reject) => {
    child.on('message', (event) => {
      const message: SupervisorEvent = JSON.parse(JSON.stringify(event))
      if (isReady(message)) resolve()
    })
    child.once('exit', () => reject(new Error('ended before it was ready')))
  })
  return {
    async kill() {
      child.kill('SIGKILL')
      await once(child, 'exit')
    },
  }
}

const startAndKill = async (): Promise<void> => {
  const other = await startOther(({ event }) => event === 'ready')
  await other.kill()
}

test('the processes of a killed supervisor keep serving, appear in the status, and are adopted unchanged', async () => {
  await startAndKill()
  const before = pidsLeft()
  deepEqual(Object.keys(before), ['journal', 'proxy', 'n1', 'n2'])
  const status = await readStatus(options.dir)
  deepEqual(
    [status.state, status.pid, ...status.nodes.map(({ state, position, agentPid }) => [state, position, agentPid])],
    ['unattended', null, ['serving', 10, before['n1']], ['serving', 20, before['n2']]],
  )
  const supervisor = await startSupervisor({ ...options, nodes: undefined }, programs, report)
  equal(namesOf(supervisor), 'n1 serving, n2 serving')
  deepEqual(pidsLeft(), before)
  ok(told(/taking over running processes: journal, n1, n2, proxy/))
  await until('the proxy sees the node states', () => proxySees(options.dir) === 'n1 serving, n2 serving')

  // An adopted process is supervised like any other.
  process.kill(before['n1'] ?? 0, 'SIGKILL')
  await until('n1 is back', () => ![undefined, before['n1']].includes(agentPid(supervisor, 1)))
  await until('n1 serves', () => namesOf(supervisor) === 'n1 serving, n2 serving')
  await supervisor.stop()
  deepEqual(pidsLeft(), {})
  equal(existingRuntimeDir(options.dir), undefined)
})

test('operator state survives the supervisor and is cleared when the cluster stops', async () => {
  const other = await startOther(({ event }) => event === 'ready')
  await requestSupervisor(options.dir, { command: 'stop_node', node: 'n2' })
  await requestSupervisor(options.dir, 'pause')
  await other.kill()
  const second = await startSupervisor(options, programs, report)
  equal(second.status().paused, true)
  deepEqual([second.status().nodes[1]?.state, second.status().nodes[1]?.stopped], ['down', true])
  await second.stop()
  const third = await startSupervisor(options, programs, report)
  equal(third.status().paused, false)
  equal(namesOf(third), 'n1 serving, n2 serving')
  await third.stop()
})

test('a process that does not respond to the next supervisor is terminated and restarted', async () => {
  await startAndKill()
  const before = pidsLeft()
  process.kill(before['n1'] ?? 0, 'SIGSTOP')
  const supervisor = await startSupervisor(options, programs, report)
  equal(namesOf(supervisor), 'n1 serving, n2 serving')
  equal(processAlive(before['n1'] ?? 0), false)
  equal(agentPid(supervisor, 2), before['n2'])
  await supervisor.stop()
})

test('the next supervisor recovers if its predecessor is killed at any stage of start-up', async () => {
  const moments: ((event: SupervisorEvent) => boolean)[] = [
    (event) => event.event === 'progress' && /starting the journal/.test(event.text),
    (event) => event.event === 'progress' && /starting 2 nodes/.test(event.text),
    (event) => event.event === 'node' && event.state === 'starting',
    (event) => event.event === 'node' && event.state === 'serving',
  ]
  for (const moment of moments) {
    const other = await startOther(moment)
    await other.kill()
    const supervisor = await startSupervisor(options, programs, report)
    equal(namesOf(supervisor), 'n1 serving, n2 serving')
    await supervisor.stop()
    deepEqual(pidsLeft(), {})
  }
})

test('a supervisor with a different build or options restarts the adopted processes one at a time', async () => {
  await startAndKill()
  const before = pidsLeft()
  const down: number[] = []
  const supervisor = await startSupervisor(options, { ...programs, build: 'second' }, report)
  const watch = setInterval(
    () => down.push(supervisor.status().nodes.filter(({ state }) => state !== 'serving').length),
    1,
  )
  const isRestarted = () => Object.entries(pidsLeft()).every(([name, pid]) => pid !== before[name])
  await until('all processes have restarted', () => isRestarted() && namesOf(supervisor) === 'n1 serving, n2 serving')
  clearInterval(watch)
  equal(Math.max(...down), 1, 'at most one node is down at a time')
  await supervisor.stop()
})

test('a failed start leaves the running processes untouched', async () => {
  await startAndKill()
  const before = pidsLeft()
  await rejects(startSupervisor({ ...options, basePort: (options.basePort ?? 0) + 100 }, programs, report), /base port/)
  const http = createServer().listen((options.basePort ?? 0) + 3, '127.0.0.1')
  await once(http, 'listening')
  await rejects(startSupervisor(options, programs, report), /port \d+ is in use/)
  http.close()
  // Fail after the adoption: the proxy has died and cannot be restarted.
  process.kill(before['proxy'] ?? 0, 'SIGKILL')
  await until('the proxy is gone', () => !processAlive(before['proxy'] ?? 0))
  const failing = { ...programs, proxy: join(root, 'absent.js') }
  await rejects(startSupervisor(options, failing, report), /proxy did not start/)
  const { proxy: _, ...others } = before
  deepEqual(pidsLeft(), others)
  const supervisor = await startSupervisor(options, programs, report)
  equal(agentPid(supervisor, 1), before['n1'])
  await supervisor.stop()
})

test("after an upgrade's supervisor has failed to start, the nodes keep their binaries unless --pg-bin has changed", async () => {
  const [original, chosen] = [join(root, 'original-bin'), join(root, 'chosen-bin')]
  for (const path of [original, chosen]) symlinkSync(dirname((await locateBinaries(null)).postgres), path)
  for (const [pgBin, expected] of [
    [original, null],
    [chosen, chosen],
  ] as const) {
    await startAndKill()
    // The nodes have left the binaries of the option, as after `restart --all --pg-bin`.
    requestKeptBinaries(options.dir, original)
    await rejects(
      startSupervisor({ ...options, pgBin: original, basePort: (options.basePort ?? 0) + 100 }, programs, report),
      /base port/,
    )
    const supervisor = await startSupervisor({ ...options, pgBin }, programs, report)
    try {
      await supervisor.upgrade({ node: process.execPath, cli: '', build: programs.build }, () => undefined)
      for (const node of [1, 2]) equal(readAgentConfig(agentConfigPath(options.dir, node)).pgBin, expected)
    } finally {
      await supervisor.stop()
    }
  }
})

test('an interrupted shutdown completes without the supervisor', async () => {
  const other = await startOther(({ event }) => event === 'ready')
  // A node that ignores the stop request keeps the supervisor waiting and the journal running.
  writeFileSync(join(pathsOf(options.dir).node(1), 'deaf'), '')
  const before = left().get('n1')?.pid ?? 0
  process.kill(before, 'SIGKILL')
  await until('n1 is back', async () => {
    const n1 = (await requestSupervisor(options.dir, 'status'))?.nodes[0]
    return n1?.agentPid !== before && n1?.state === 'serving'
  })
  await requestSupervisor(options.dir, 'stop')
  await until('the proxy and n2 have ended', () => Object.keys(pidsLeft()).join() === 'journal,n1')
  await other.kill()
  await until('the journal has ended', () => !left().has('journal'))
  rmSync(join(pathsOf(options.dir).node(1), 'deaf'))
})

test('without a supervisor, "stop" ends all processes, and so does deleting the cluster directory', async () => {
  await startAndKill()
  equal(await stopUnattended(options.dir, () => undefined), true)
  deepEqual(pidsLeft(), {})
  equal(existingRuntimeDir(options.dir), undefined)
  equal(await stopUnattended(options.dir, () => undefined), false)

  await startAndKill()
  const running = [...left().values()]
  equal(running.length, 4)
  rmSync(pathsOf(options.dir).cluster)
  await until('they have ended', () => !running.some(isRunning))
})
