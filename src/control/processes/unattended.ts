/**
 * A cluster keeps serving after its supervisor has died. This module lets commands show its status and stop it. Every
 * other command needs a new supervisor, which adopts the running processes.
 *
 * @module
 */
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { stopEtcdMember } from '../../etcd/index.ts'
import { stopLeftoverServer, terminateProcess, processCommand, type FoundProcess } from '../../postgres/index.ts'
import { connectToProcess } from '../ipc/channel.ts'
import { findChildren } from './child.ts'
import { pathsOf, readClusterFile, type ClusterDir } from '../data-dir/cluster-dir.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import { configPathOf, type HelperName } from './helper-process.ts'
import type { ChildMessage } from '../ipc/messages.ts'
import { lockCluster } from '../data-dir/lock.ts'
import { agentConfigPath } from './node-slot.ts'
import { clearOperatorState } from '../data-dir/operator-state.ts'
import { findSocketDir, removeSocketDir } from '../data-dir/socket-dir.ts'
import type { ClusterStatus, NodeStatus } from '../model/status.ts'
import { downStatus } from '../data-dir/down-status.ts'
import { stopTimeoutsMs } from './stop-timeouts.ts'
import { existsSync, realpathSync } from 'node:fs'
import { AllwriteError } from '../../core/errors.ts'

/** The timeout for an agent's status report, in ms. */
const answerMsMax = 1_000

/** An agent sends progress messages until it is ready, and its status afterwards. */
type AgentReport = Extract<ChildMessage, { type: 'status' | 'progress' }>

export interface RunningProcesses {
  readonly helpers: ReadonlyMap<HelperName, FoundProcess>
  readonly agents: ReadonlyMap<number, FoundProcess>
}

/** Returns the running processes of a cluster, whichever supervisor started them, or undefined if there are none. */
export const findRunningProcesses = (dir: string): RunningProcesses | undefined => {
  const children = findChildren()
  const found = <Key>(keys: readonly Key[], path: (key: Key) => string): ReadonlyMap<Key, FoundProcess> =>
    new Map(
      keys.flatMap((key) => {
        const process = children.get(path(key))
        return process === undefined ? [] : [[key, process]]
      }),
    )
  const helpers = found(['journal', 'proxy', 'link'] as const, (name) => configPathOf(dir, name))
  const agents = found(readClusterFile(dir)?.members ?? [], (node) => agentConfigPath(dir, node))
  return helpers.size + agents.size === 0 ? undefined : { helpers, agents }
}

/** Builds the status from the agents' own reports. Returns undefined if no process is running. */
export const unattendedStatus = async (cluster: ClusterDir): Promise<ClusterStatus | undefined> => {
  const left = findRunningProcesses(cluster.dir)
  if (left === undefined) return undefined
  const down = downStatus(cluster)
  const statuses = new Map<string, AgentReport | undefined>()
  await Promise.all([...left.agents].map(async ([node, agent]) => statuses.set(`n${node}`, await reportOf(agent))))
  const positions = [...statuses.values()].map((status) => (status?.type === 'status' ? status.journalPosition : 0))
  const journalPosition = Math.max(0, ...positions)
  const nodes = down.nodes.map((node): NodeStatus => {
    const agentPid = left.agents.get(Number(node.id.slice(1)))?.pid
    if (agentPid === undefined) return node
    const status = statuses.get(node.id)
    if (status === undefined) return { ...node, state: 'silent', agentPid }
    if (status.type === 'progress') {
      const rebuildAt = status.inconsistent?.rebuildAt
      const state = status.inconsistent ? 'inconsistent' : 'joining'
      return { ...node, state, agentPid, note: status.text, ...(rebuildAt !== undefined && { rebuildAt }) }
    }
    const { state, position, lagBytes, postgresPid, sessions, draining, note } = status
    const lag = Math.max(journalPosition - position, 0)
    const reported = { state, position, lag, lagBytes, agentPid, postgresPid, sessions, draining }
    return { ...node, ...reported, ...(note === undefined ? {} : { note }) }
  })
  return { ...down, state: 'unattended', journalPosition, nodes }
}

const reportOf = async ({ pid }: FoundProcess): Promise<AgentReport | undefined> => {
  const path = processCommand(pid)[3]
  if (path === undefined) return undefined
  const timer = new AbortController()
  const status = await Promise.race([
    new Promise<AgentReport>((resolve) => {
      const agent = connectToProcess(path, (message) => {
        if (message.type === 'status' || (message.type === 'progress' && message.joining)) resolve(message)
      })
      timer.signal.addEventListener('abort', () => agent[Symbol.dispose]())
    }),
    delay(answerMsMax, undefined, { signal: timer.signal }).catch(() => undefined),
  ])
  timer.abort()
  return status
}

/**
 * Stops all processes in the same order as a supervisor. Returns false if none is running.
 * @throws AllwriteError configuration if a supervisor has started in the meantime
 */
export const stopUnattended = async (dir: string, onProgress: ProgressCallback): Promise<boolean> => {
  const left = findRunningProcesses(dir)
  if (left === undefined) return false
  const lock = await lockCluster(dir)
  try {
    onProgress(`stopping the cluster in "${dir}", which has no supervisor`)
    await endInOrder(dir, left)
    const sockets = findSocketDir(dir)
    if (sockets !== undefined) removeSocketDir(dir, sockets)
    clearOperatorState(dir)
    return true
  } finally {
    await lock[Symbol.asyncDispose]()
  }
}

const endInOrder = async (dir: string, { helpers, agents }: RunningProcesses): Promise<void> => {
  const end = async (name: HelperName): Promise<void> => {
    const helper = helpers.get(name)
    if (helper !== undefined) await terminateProcess(name, helper, stopTimeoutsMs[name])
  }
  await end('proxy')
  await Promise.all(
    [...agents].map(async ([node, agent]) => {
      await terminateProcess(`n${node}`, agent, stopTimeoutsMs.agent)
      await stopLeftoverServer(pathsOf(dir).pgData(node))
    }),
  )
  await end('journal')
  await end('link')
  await stopEtcdMember(join(dir, 'etcd'))
}

/** Returns the error for a command that needs a running cluster and supervisor but found none. */
export const notRunningError = (dir: string): AllwriteError =>
  existsSync(dir) && findRunningProcesses(realpathSync(dir)) !== undefined
    ? new AllwriteError('unavailable', `the cluster in "${dir}" is running without a supervisor`, {
        hint: `Run "allwrite up --data ${dir}" to take over the running processes.`,
      })
    : new AllwriteError('unavailable', `no cluster is running in "${dir}"`, {
        hint: `Start it with "allwrite up --data ${dir}".`,
      })
