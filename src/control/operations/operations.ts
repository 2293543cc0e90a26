/**
 * Operations on the nodes of a running cluster. Add, remove and restart run one at a time. Remove, restart and drain
 * hold the disruption lease. So does the check of a stop, unless it is forced. Start and kill can run at any time.
 *
 * The steps are ordered so that the next `up` can recover from a crash between any two:
 * - add: the number and the membership are saved before the node's directory is created. After a later crash, `up`
 *   starts the member, which then joins.
 * - remove: the node is stopped, fenced in the journal and removed from the membership, and then its directory is moved
 *   aside. After a crash before the third step, it is still a member and starts again. After a later crash, `up` moves
 *   the directory.
 *
 * A removed node's fence voids any of its entries that may still reach the journal, identically on every node. It also
 * frees the resources that other nodes hold for its unfinished large transactions (RULES 1). Its number is never
 * reused.
 *
 * @module
 */
import { rmSync } from 'node:fs'
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import { checkDataDir, locateBinaries } from '../../postgres/index.ts'
import { pathsOf, type OpenClusterDir } from '../data-dir/cluster-dir.ts'
import { BusyError, RefusedError, suggestForce, type DisruptionLease, type HeldLease } from '../disruption/lease.ts'
import { canSpareNode } from '../disruption/view.ts'
import type { ControlTarget, ProgressCallback } from '../control-socket/server.ts'
import { fence } from '../machines/fence.ts'
import type { Machines } from '../machines/machines.ts'
import { isAnotherNodeServing, type NodeReport } from '../model/node-report.ts'
import type { NodeSlot } from '../processes/node-slot.ts'
import { listenHost, nodePort } from '../config/options.ts'
import { requireFreePorts } from '../config/ports.ts'
import { socketsIn } from '../data-dir/socket-dir.ts'
import { formatNodeState } from '../model/status.ts'
import { checkSettings, checkUserConfigFiles } from '../data-dir/user-config-files.ts'

export interface OperationsOptions {
  readonly cluster: OpenClusterDir
  /** The members' slots by node number, in ascending order. `add` and `remove` modify this map. */
  readonly slots: Map<number, NodeSlot>
  readonly machines: Pick<Machines, 'nodes' | 'regions' | 'registry'>
  readonly lease: DisruptionLease
  readonly makeSlot: (id: number, pgBin: string | null) => NodeSlot
  readonly pgBin: string | null
  readonly runtimeDir: string
  readonly journalSocket: string
  /** Returns false once the cluster is stopping. An operation in progress then ends without undoing its steps. */
  readonly isUp: () => boolean
  /** Called after a member was added or removed. */
  readonly onMembers: () => void
  /** Forwards the progress messages of a node's agent to `tell`. Returns a function that unsubscribes. */
  readonly listen: (node: string, onProgress: ProgressCallback) => () => void
  /** The timeout for an agent's clean shutdown, in ms. */
  readonly stopWithinMs: number
}

export interface Operations {
  /** True while an add, remove or restart is in progress. Another one would fail. */
  readonly isBusy: boolean
  /** @param onNumber receives the number of each node before it becomes a member */
  add(count: number, onProgress: ProgressCallback, onNumber?: (id: number) => Promise<void>): Promise<void>
  remove(id: number, onProgress: ProgressCallback): Promise<void>
  readonly restart: ControlTarget['restartNodes']
  /** Returns false if `restart` would probably be refused: the lease is held, or no other node could take over the sessions. */
  canRestart(id: number): boolean
  /**
   * Resolves when the node has no sessions left, or after {@link drainMs}. Sessions in long transactions close later.
   */
  drain(id: number, onProgress: ProgressCallback): Promise<void>
  undrain(id: number): void
  /** Starts a node and resolves when it is ready. Resolves immediately if it is already running. */
  start(id: number, onProgress: ProgressCallback): Promise<void>
  readonly stop: ControlTarget['stopNode']
  /** Sends SIGKILL to the node's agent and server. */
  kill(id: number, onProgress: ProgressCallback): Promise<void>
}

/**
 * How long open transactions may continue on a stopping node, in ms. They are then rolled back with 57P01
 * (admin_shutdown).
 */
export const drainMs = 10_000
/** The polling interval for the session count of a draining node, in ms. */
const drainPollMs = 250

export function createOperations(options: OperationsOptions): Operations {
  const { cluster, slots, machines, lease, isUp } = options
  let { pgBin: programs } = options
  let running: string | undefined

  const exclusive = async (name: string, work: () => Promise<void>): Promise<void> => {
    requireUp()
    if (running !== undefined) throw new BusyError(running)
    running = name
    try {
      await work()
    } finally {
      running = undefined
    }
  }

  const requireUp = (): void => {
    if (!isUp()) throw new AllwriteError('unavailable', 'the cluster is starting or stopping')
  }

  const all = (): readonly NodeReport[] => [...slots.values(), ...machines.nodes]
  /** @throws AllwriteError configuration if the node is not a member */
  const slotOf = (id: number): NodeSlot => {
    const slot = slots.get(id)
    if (slot) return slot
    const names = all()
      .toSorted((one, other) => one.id - other.id)
      .map(({ name }) => name)
    throw new AllwriteError('configuration', `there is no node n${id}`, {
      detail: `The cluster has ${names.join(', ') || 'no nodes'}.`,
    })
  }
  /** Returns the nodes that can take over the sessions of this machine's nodes. */
  const inRegion = (): readonly NodeReport[] =>
    all().filter(({ id }) => machines.regions.regionOfNode(id) === machines.regions.own)
  const noOtherNode = (among: readonly NodeReport[]): string =>
    `no other node${among.length < all().length ? ` of region "${machines.regions.own}"` : ''} is serving`

  const canSpare = async (held: HeldLease, { name }: NodeSlot, among: readonly NodeReport[]): Promise<boolean> => {
    const view = await held.observe()
    requireUp()
    return canSpareNode(
      view,
      name,
      among.map((node) => node.name),
    )
  }

  const membersChanged = (): void => {
    for (const slot of slots.values()) slot.writeConfig()
    options.onMembers()
  }

  const unregister = (node: number): Promise<unknown> =>
    machines.registry.change((before) => ({ ...before, members: before.members.filter((one) => one.node !== node) }))

  /** Makes a new node a member, and returns its number. */
  const register = async (onNumber?: (id: number) => Promise<void>): Promise<number> => {
    const { machine } = machines.registry.self()
    const requirePort = (node: number) => requireFreePorts(listenHost, [nodePort(cluster.file.basePort, node)])
    // A busy port should not use up a number. Another machine may still take this one first.
    const expected = machines.registry.now().nextNode
    await requirePort(expected)
    const { nextNode } = await machines.registry.change((before) => ({
      ...before,
      members: [...before.members, { node: before.nextNode, machine }],
      nextNode: before.nextNode + 1,
    }))
    const node = nextNode - 1
    try {
      if (node !== expected) await requirePort(node)
      await onNumber?.(node)
      return cluster.addMember(node)
    } catch (thrown) {
      await unregister(node)
      throw thrown
    }
  }

  /**
   * Fences a stopped node and removes it from the membership.
   * @returns the new path of the node's directory
   */
  const end = async (id: number): Promise<string | undefined> => {
    await fence(options.journalSocket, id)
    const kept = cluster.removeMember(id)
    // A change of the registry rewrites the configuration of every slot, which would create the directory again.
    slots.delete(id)
    await unregister(id)
    membersChanged()
    const sockets = socketsIn(options.runtimeDir).node(id)
    for (const directory of [sockets, `${sockets}p`]) {
      rmSync(directory, { recursive: true, force: true })
    }
    return kept
  }

  /** Runs `work` while forwarding the progress messages of the node's agent. */
  const withProgress = async (
    slot: NodeSlot,
    onProgress: ProgressCallback,
    work: () => Promise<void>,
  ): Promise<void> => {
    const forget = options.listen(slot.name, onProgress)
    try {
      await work()
    } finally {
      forget()
    }
  }

  const addOne = async (onProgress: ProgressCallback, onNumber?: (id: number) => Promise<void>): Promise<void> => {
    requireUp()
    const id = await register(onNumber)
    const slot = options.makeSlot(id, programs)
    slots.set(id, slot)
    membersChanged()
    onProgress(`${slot.name}: joining`)
    try {
      await withProgress(slot, onProgress, () => slot.start())
    } catch (thrown) {
      if (isUp()) {
        await slot.kill()
        const kept = await end(id)
        onProgress(`${slot.name} could not join and was removed; its logs are in "${kept}"`)
      }
      throw thrown
    }
    onProgress(`${slot.name} is serving`)
  }

  const remove = async (id: number, onProgress: ProgressCallback): Promise<void> => {
    const slot = slotOf(id)
    const others = machines.regions.own === machines.regions.primary ? inRegion() : all()
    using held = await lease.hold(`the removal of ${slot.name}`)
    if (!(await canSpare(held, slot, others))) {
      throw new RefusedError('configuration', `cannot remove ${slot.name}: ${noOtherNode(others)}`, {
        detail: `The ${others.length < all().length ? 'primary region' : 'cluster'} must keep at least one copy of the data.`,
        hint: 'Start or add another node first.',
      })
    }
    if (slot.child.pid !== undefined) onProgress(`${slot.name}: closing sessions as their transactions end`)
    await slot.stop(options.stopWithinMs, drainMs)
    // If the cluster began to stop in the meantime, the node remains a member.
    requireUp()
    const kept = await end(id)
    onProgress(
      `${slot.name} was removed from the cluster${kept === undefined ? '' : `; its directory was moved to "${kept}"`}`,
    )
  }

  /** A region with a single node has no other to serve in the meantime, so a requested restart proceeds. */
  const isAlone = (): boolean => inRegion().length <= 1

  const restart: Operations['restart'] = async (ids, pgBin, onProgress, parent) => {
    if (pgBin !== undefined) {
      const binaries = await locateBinaries(pgBin)
      // Rejects binaries of another major version, with a hint.
      for (const node of slots.keys()) checkDataDir(pathsOf(cluster.dir).pgData(node), binaries.major)
      onProgress(`PostgreSQL ${binaries.version} from "${pgBin}"`)
    }
    await checkUserConfigFiles(cluster.dir)
    await checkSettings(cluster.dir, pgBin ?? programs)
    const chosen = new Set(ids ?? slots.keys())
    for (const id of chosen) slotOf(id)
    for (const id of chosen) {
      requireUp()
      const slot = slotOf(id)
      if (ids === undefined && !slot.child.wanted) {
        onProgress(`${slot.name} is down and was skipped`)
        continue
      }
      using held = await lease.hold(`the restart of ${slot.name}`, parent)
      if (!(await canSpare(held, slot, inRegion())) && !isAlone()) {
        throw new RefusedError('unavailable', `cannot restart ${slot.name}: ${noOtherNode(inRegion())}`, {
          hint: 'Start another node first.',
        })
      }
      const begun = performance.now()
      onProgress(`${slot.name}: restarting`)
      await withProgress(slot, onProgress, () => slot.restart(options.stopWithinMs, drainMs, pgBin))
      onProgress(`${slot.name} is serving again (${secondsSince(begun)} s)`)
    }
    programs = pgBin ?? programs
  }

  /** The lease is not needed afterwards, because the status shows that the node is draining. */
  const beginDrain = async (slot: NodeSlot): Promise<void> => {
    using held = await lease.hold(`the drain of ${slot.name}`)
    if (!(await canSpare(held, slot, inRegion()))) {
      throw new RefusedError('configuration', `cannot drain ${slot.name}: ${noOtherNode(inRegion())}`, {
        hint: 'Start or undrain another node first.',
      })
    }
    slot.setDraining(true)
  }

  const drain = async (id: number, onProgress: ProgressCallback): Promise<void> => {
    requireUp()
    const slot = slotOf(id)
    await beginDrain(slot)
    onProgress(`${slot.name}: closing sessions as their transactions end`)
    const until = performance.now() + drainMs
    // Wait for a fresh status report. Earlier reports count sessions that the agent had not yet been told to close.
    await delay(drainPollMs * 4)
    while ((slot.agentStatus?.sessions ?? 0) > 0 && performance.now() < until && isUp()) await delay(drainPollMs)
    const left = slot.agentStatus?.sessions ?? 0
    onProgress(left === 0 ? `${slot.name} is drained` : `${slot.name}: ${left} sessions are still in a transaction`)
  }

  const start = async (id: number, onProgress: ProgressCallback): Promise<void> => {
    requireUp()
    const slot = slotOf(id)
    if (slot.child.wanted) return onProgress(`${slot.name} is already running: ${formatNodeState(slot)}`)
    const begun = performance.now()
    await withProgress(slot, onProgress, () => slot.start())
    onProgress(`${slot.name} is serving (${secondsSince(begun)} s)`)
  }

  const takeDown = async (id: number, onProgress: ProgressCallback, how: 'stopped' | 'killed'): Promise<void> => {
    const slot = slotOf(id)
    const ran = slot.child.wanted
    if (ran && how === 'stopped') onProgress(`${slot.name}: closing sessions as their transactions end`)
    await (how === 'stopped' ? slot.stop(options.stopWithinMs, drainMs, true) : slot.kill(true))
    onProgress(`${slot.name} ${ran ? `is ${how}` : 'was down'}, and stays down until "allwrite start ${slot.name}"`)
  }

  /** The lease is not needed once the stop has begun, because the status shows that. */
  const beginStop = async (slot: NodeSlot, onProgress: ProgressCallback): Promise<{ readonly done: Promise<void> }> => {
    using held = await lease.hold(`the stop of ${slot.name}`).catch(suggestForce)
    const others = inRegion().length > slots.size ? inRegion() : all()
    const isLast = slot.state === 'serving' && !(await canSpare(held, slot, others).catch(suggestForce))
    if (isLast && others.length > slots.size) {
      throw new RefusedError('configuration', `cannot stop ${slot.name}: ${noOtherNode(others)}`, {
        hint: 'Start or undrain another node first. To proceed anyway, add --force.',
      })
    }
    if (isLast) onProgress(`warning: ${noOtherNode(others)}`)
    return { done: takeDown(slot.id, onProgress, 'stopped') }
  }

  const stop: Operations['stop'] = async (id, onProgress, isChecked = false) => {
    const slot = slotOf(id)
    if (isChecked && slot.child.wanted && isUp()) await (await beginStop(slot, onProgress)).done
    else await takeDown(id, onProgress, 'stopped')
  }

  return {
    drain,
    start,
    canRestart: (id) => !lease.seemsHeld && (isAlone() || isAnotherNodeServing(inRegion(), id)),
    stop,
    kill: (id, onProgress) => takeDown(id, onProgress, 'killed'),
    undrain: (id) => slotOf(id).setDraining(false),
    get isBusy() {
      return running !== undefined
    },
    add: (count, onProgress, onNumber) =>
      exclusive('adding nodes', async () => {
        // Add them one at a time. A donor provides one copy at a time, and each new node can be the donor for the next.
        for (let i = 0; i < count; i++) await addOne(onProgress, onNumber)
      }),
    remove: (id, onProgress) => exclusive('a removal', () => remove(id, onProgress)),
    restart: (...args) => exclusive('a restart', () => restart(...args)),
  }
}

const secondsSince = (begun: number): string => ((performance.now() - begun) / 1000).toFixed(1)
