/**
 * Manages the etcd cluster that the machines run themselves. Each machine runs its own member, and one machine at a
 * time manages the set of voting members.
 *
 * The journal does not wait for this machine's member, because it can use any member.
 *
 * Contract
 * 1. Membership changes are based on a registry that was read from etcd after the member list. A machine is registered
 *    before it adds its member, so a member that this registry does not list belongs to a removed machine. The local
 *    copy may be arbitrarily old.
 * 2. If the member list lacks this machine's member, the machine joins again, whatever its own etcd process does or
 *    logs.
 *
 * @module
 */
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import { timeLimit } from '../../journal/cancel.ts'
import { formatHostPort } from '../../etcd/command-line.ts'
import { findEtcd } from '../../etcd/find.ts'
import {
  stopEtcdMember,
  listMembers,
  moveLeader,
  openEtcdMember,
  promoteMember,
  removeMember,
  fetchMemberStatus,
} from '../../etcd/index.ts'
import type { EtcdMember, LocalEtcdMember } from '../../etcd/index.ts'
import type { Member } from '../../journal/etcd/member.ts'
import { formatEtcdAddress, type EtcdAddress } from '../../journal/etcd/address.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import type { DisruptionLease } from '../disruption/lease.ts'
import type { MachineStatus } from '../model/status.ts'
import { credentialFiles, machineName, writeRevocationList } from '../members/credentials.ts'
import { findBetterLeader } from './leader-placement.ts'
import { changeMembership, managesMembership, type VoteChange } from './membership.ts'
import { holdersOf, removedMachines, type MachineEntry, type Registry } from '../model/registry.ts'
import { silentMsMax } from '../../liveness/silence.ts'
import { silenceLimit } from '../../liveness/timers.ts'

export interface ManagedEtcdOptions {
  readonly dir: string
  /** The path of the `etcd` binary. If null, it is searched for. */
  readonly bin: string | null
  readonly self: () => MachineEntry
  /** Returns the member's listen address, given the name by which other machines reach this one. */
  readonly listenAt: (host: string) => string
  /** Returns the registry, which lists the machines in the order in which they joined. */
  readonly registry: () => Registry
  /** Reads the registry from etcd, linearizably. */
  readonly refreshRegistry: (signal: AbortSignal) => Promise<Registry>
  /** Called after each poll of the members. */
  readonly onPoll: () => void
  readonly isJournalConnected: () => boolean
  readonly isLive: (machine: number) => boolean
  readonly lacksData: (machine: number) => boolean
  readonly lease: () => DisruptionLease
  readonly onProgress: ProgressCallback
}

export interface ManagedEtcd {
  /**
   * Returns the address of all members. A learner does not forward requests, so the client then tries the next member.
   */
  address(): string
  /** Returns the state of a machine's member as of the last poll. It must not throw while a removed machine stops. */
  stateOf(machine: number): Pick<MachineStatus, 'vote' | 'etcd'>
  /** Polls the members now, if this machine runs one. */
  poll(): Promise<unknown>
  /** Returns the machine whose member was the leader at the last poll. */
  leader(): number | undefined
  /** Makes this machine's member reject the certificates of all removed machines. */
  revokeRemoved(): Promise<void>
  /**
   * Creates a new single-member etcd cluster.
   * @throws AllwriteError configuration if the binary is missing or the member cannot be set up on this machine
   */
  begin(): Promise<void>
  /**
   * Keeps this machine's member running, resuming from its data or joining as a new member. Failures are reported and
   * retried.
   */
  run(): void
  /**
   * Restarts this machine's member, if it has one, so that it reads the trusted CAs again. Resolves when it has a leader.
   * @throws AllwriteError unavailable if a voting member is down, so that the restart could cost the quorum
   */
  restart(): Promise<void>
  stop(): Promise<void>
  /** Works like `stop`, but does not wait for a transfer of leadership. */
  kill(): Promise<void>
  /** Leaves the member running for the next supervisor. */
  release(): void
}

/** The interval between polls of the member list, and between attempts to start the member, in ms. */
const pollEveryMs = 2_000
/** The minimum time between two leader transfers, in ms. Commits wait during a transfer. */
const leaderStaysMs = 60_000
/** The timeout for reading the member list, in ms. */
const answerMsMax = 10_000
/** The time that a member gets to respond after a restart, in ms. */
const restartMsMax = 60_000

export const createManagedEtcd = (options: ManagedEtcdOptions): ManagedEtcd => {
  const { dir, self, registry, onProgress } = options
  // This machine's address may have changed, and it needs etcd to publish that.
  const machines = () => holdersOf(registry()).map((entry) => (entry.machine === self().machine ? self() : entry))
  const closing = new AbortController()
  let member: LocalEtcdMember | undefined
  let running: Promise<unknown> | undefined
  /** Names of the voting members; undefined if the last poll found no quorum. */
  let voters: ReadonlySet<string> | undefined
  /** Machines whose members responded to the last poll; undefined before the first poll. */
  let responding: ReadonlySet<number> | undefined
  let leaderMachine: number | undefined
  /** Cancels the current attempt to start this machine's member. */
  let attempt = new AbortController()
  let isMember = false
  /** True if the cluster has dropped this machine's member, so that its data cannot be resumed. */
  let mustJoin = false

  const addressOf = (entries: readonly MachineEntry[]): EtcdAddress => {
    const { ca, cert, key } = credentialFiles(dir)
    return { members: entries.map(({ host, etcd }) => formatHostPort(host, etcd.clients)), tls: { ca, cert, key } }
  }

  /** How many machines the revocation list on disk names. */
  let revokedCount: number | undefined
  let revoking = Promise.resolve()
  const writeRevoked = async (): Promise<void> => {
    const removed = removedMachines(registry())
    if (removed.length === revokedCount) return
    await writeRevocationList(dir, removed)
    revokedCount = removed.length
  }
  // Serialized, so that an older list never replaces a newer one.
  const revokeRemoved = (): Promise<void> => (revoking = revoking.then(writeRevoked, writeRevoked))

  const open = async (): Promise<LocalEtcdMember> => {
    if (member !== undefined) return member
    await revokeRemoved()
    const { machine, host, etcd } = self()
    const { ca, cert, key, crl } = credentialFiles(dir)
    member = openEtcdMember({
      dir: join(dir, 'etcd'),
      bin: await findEtcd(options.bin, onProgress, { dir: join(dir, 'etcd') }),
      name: machineName(machine),
      host,
      listen: options.listenAt(host),
      clientPort: etcd.clients,
      peerPort: etcd.peers,
      tls: { ca, cert, key },
      crlFile: crl,
      notify: (text) => onProgress(`etcd: ${text}`),
    })
    return member
  }

  const takePart = async (signal: AbortSignal): Promise<void> => {
    const own = await open()
    const hasOthers = machines().length > 1
    if (!mustJoin || !hasOthers) {
      try {
        return await own.resume(signal)
      } catch (thrown) {
        // The member has no data yet, or it was removed while it was down.
        if (!hasOthers || AllwriteError.from(thrown).code !== 'configuration') throw thrown
      }
    }
    mustJoin = false
    await own.stop()
    const others = machines().filter(({ machine }) => machine !== self().machine)
    await own.join(addressOf(others).members, signal)
  }

  const connections = new Map<string, Member>()
  const polledAddressOf = (entries: readonly MachineEntry[]) => ({ ...addressOf(entries), connections })
  const disconnect = (): void => {
    for (const connection of connections.values()) connection.disconnect()
    connections.clear()
  }
  closing.signal.addEventListener('abort', disconnect)

  /** Returns the machines whose members respond and know a leader, and records which of them is the leader. */
  const probe = async (): Promise<readonly MachineEntry[]> => {
    using limit = silenceLimit(silentMsMax, closing.signal)
    const probes = machines().map(async (entry) => {
      const status = await fetchMemberStatus(polledAddressOf([entry]), limit.signal).catch(() => undefined)
      return status === undefined || status.leader === 0n ? [] : [{ entry, isLeader: status.leader === status.id }]
    })
    const found = (await Promise.all(probes)).flat()
    if (connections.size > found.length) disconnect()
    leaderMachine = found.find(({ isLeader }) => isLeader)?.entry.machine
    return found.map(({ entry }) => entry)
  }

  /** Updates the reported state. Returns the members and an address at which they respond, or undefined without a quorum. */
  const poll = async (): Promise<{ address: EtcdAddress; members: readonly EtcdMember[] } | undefined> => {
    const reachable = await probe()
    // A hung member is left out: it would use up the time limit of every request.
    const address = polledAddressOf(reachable)
    using limit = silenceLimit(answerMsMax, closing.signal)
    const list = await listMembers(address, limit.signal).catch(() => undefined)
    closing.signal.throwIfAborted()
    // A poll can be slow, or fall into an election. While the journal gets responses, there is a quorum.
    if (list === undefined && options.isJournalConnected()) return undefined
    responding = new Set(reachable.map(({ machine }) => machine))
    voters = list && new Set(list.members.flatMap(({ isLearner, name }) => (isLearner ? [] : [name])))
    options.onPoll()
    return list && { address, members: list.members }
  }

  /** A removed etcd process does not always exit: it can wait for a leader forever. */
  const rejoinIfDropped = (members: readonly EtcdMember[]): void => {
    const { machine, host, etcd } = self()
    if (members.some(({ name, peer }) => name === machineName(machine) || peer === formatHostPort(host, etcd.peers)))
      return
    isMember = false
    mustJoin = true
    attempt.abort()
  }

  const check = async (): Promise<void> => {
    // A process is started only after its member was added, so a list read after this line must contain it.
    const hasStarted = isMember || member?.pid !== undefined
    const polled = await poll()
    if (polled === undefined) return
    const { address, members } = polled
    if (hasStarted) rejoinIfDropped(members)
    using limit = timeLimit(closing.signal, answerMsMax)
    const { signal } = limit
    const view = { ...options, self: self().machine, members, registry: await options.refreshRegistry(signal) }
    if (!managesMembership(view)) return
    const perform = async ({ kind, member: { id } }: VoteChange): Promise<void> =>
      void (await (kind === 'promote' ? promoteMember : removeMember)(address, id, signal))
    if (!(await changeMembership(view, options.lease(), perform))) await placeLeader(address, members, signal)
  }

  let placedAt = -Infinity
  const placeLeader = async (etcd: EtcdAddress, members: readonly EtcdMember[], signal: AbortSignal): Promise<void> => {
    if (performance.now() - placedAt < leaderStaysMs) return
    const { leader } = await fetchMemberStatus(etcd, signal)
    const isLive = (machine: number) => machine === self().machine || options.isLive(machine)
    const voting = new Map(
      machines().flatMap(({ machine }) => {
        const member = members.find(({ name, isLearner }) => name === machineName(machine) && !isLearner)
        return member === undefined || !isLive(machine) ? [] : [[machine, member.id] as const]
      }),
    )
    const now = [...voting].find(([, id]) => id === leader)?.[0]
    const better = now === undefined ? undefined : findBetterLeader(registry(), now, new Set(voting.keys()))
    if (better === undefined) return
    placedAt = performance.now()
    await moveLeader(etcd, voting.get(better) ?? 0n, signal)
  }

  let reported = ''
  const keepMember = async (): Promise<void> => {
    // A two-machine cluster has one voting member. If the third machine is removed, one of the two remaining members is
    // removed too, and rejoins as a learner.
    if (isMember && member?.isRemoved !== true) return
    isMember = false
    attempt = new AbortController()
    const signal = AbortSignal.any([closing.signal, attempt.signal])
    try {
      await takePart(signal)
      isMember = !signal.aborted
      reported = ''
    } catch (thrown) {
      if (signal.aborted) return
      const { message, hint = '' } = AllwriteError.from(thrown)
      if (reported !== message) onProgress(`this machine is not a voting member of etcd: ${message} ${hint}`.trim())
      reported = message
    }
  }

  const repeat = async (work: () => Promise<void>): Promise<void> => {
    const { signal } = closing
    while (!signal.aborted) {
      await work()
      await delay(pollEveryMs, undefined, { signal }).catch(() => undefined)
    }
  }

  const restart = async (): Promise<void> => {
    if (running === undefined) return stopEtcdMember(join(dir, 'etcd'))
    if ((await poll()) === undefined) throw new AllwriteError('unavailable', 'etcd has no quorum')
    const down = machines().find(({ machine }) => voters?.has(machineName(machine)) && !responding?.has(machine))
    if (down !== undefined)
      throw new AllwriteError('unavailable', `the etcd member of ${machineName(down.machine)} is down`)
    // A process that is still joining is started again by its supervisor.
    if (!isMember || member === undefined) return stopEtcdMember(join(dir, 'etcd'))
    // The CA that signs the revocation list may have changed.
    revokedCount = undefined
    await revokeRemoved()
    try {
      await member.stop()
      closing.signal.throwIfAborted()
      using limit = timeLimit(closing.signal, restartMsMax)
      await member.resume(limit.signal)
    } catch (thrown) {
      isMember = false
      throw thrown
    }
  }

  const stop = async (): Promise<void> => {
    closing.abort()
    await running
    // If the start failed early, a member that an earlier supervisor left running was never adopted.
    await (member?.stop() ?? stopEtcdMember(join(dir, 'etcd')))
  }

  return {
    stateOf: (machine) =>
      !holdersOf(registry()).some((entry) => entry.machine === machine)
        ? {}
        : {
            ...(voters && { vote: voters.has(machineName(machine)) }),
            ...(responding && { etcd: responding.has(machine) ? 'up' : 'down' }),
          },
    poll: async () => running && poll(),
    leader: () => leaderMachine,
    revokeRemoved,
    restart,
    address: () => formatEtcdAddress(addressOf(machines()), (path) => path),
    async begin() {
      const own = await open()
      await own.begin(closing.signal)
    },
    run() {
      // The two loops run concurrently, because this member may be unable to join until this machine has promoted
      // another one. A failed poll or membership change is repeated. A missing quorum is reported through onPoll.
      running ??= Promise.all([repeat(keepMember), repeat(() => check().catch(() => undefined))])
    },
    release() {
      closing.abort()
      member?.release()
    },
    stop,
    async kill() {
      closing.abort()
      member?.release()
      await stopEtcdMember(join(dir, 'etcd'), 0)
      await stop()
    },
  }
}
