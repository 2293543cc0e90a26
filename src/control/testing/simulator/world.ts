/**
 * The simulated environment of the control plane: hosts, their disks, the network, etcd and the backup destination.
 *
 * etcd is a linearizable store that responds if its client reaches a majority of the voters. Its own protocol is not simulated.
 *
 * @module
 */
import assert from 'node:assert/strict'
import { AllwriteError } from '../../../core/errors.ts'
import { noWriteNodes, type WriteNodes } from '../../../core/write-nodes.ts'
import type { EtcdMember } from '../../../etcd/index.ts'
import { machinePorts } from '../../config/options.ts'
import { addressKey } from '../../members/address.ts'
import type { PeerState, ProbeResult } from '../../members/probe.ts'
import type { Lineage } from '../../model/lineage.ts'
import type { Registry } from '../../model/registry.ts'
import { recordOf, requiredVersion } from '../../model/version-record.ts'
import type { Life, Scheduler } from './scheduler.ts'

export interface Etcd {
  /** Stands for the certificate authority too, which only the machines of this etcd have. */
  readonly id: string
  members: EtcdMember[]
  registry: Registry
  writeNodes: WriteNodes
  /** The IDs of the commits. */
  readonly log: number[]
}

/** A data directory that holds a cluster. */
export interface Data {
  readonly etcd: Etcd
  readonly machine: number
  /** False until a founder has opened its cluster to its peers. */
  isOpen: boolean
  registry: Registry
  readonly lineage: Lineage
  later?: Lineage
  /** The machine's copy of the journal. */
  log: readonly number[]
  hasNode: boolean
  /** True if its node has complete data. */
  isComplete: boolean
  memberId?: bigint | undefined
  storedVersion: number
  keys: { readonly presented: string; readonly other: string | undefined }
  /** The keys that the last rotation has sent. */
  receivedKey?: string
}

/** The process on a host (supervisor.ts). `M` is its part as a machine of a cluster (member.ts). */
export interface Process<M> {
  readonly life: Life
  readonly startedMs: number
  /** Set once the machine's link and its etcd member run. */
  member: M | undefined
  /** Its response to a probe. */
  readonly peerState: PeerState | undefined
  /** Sends a request to another host, and waits for its response. Either can be lost. @throws AllwriteError */
  ask<Result>(other: Host<M>, answer: (theirs: Process<M>) => Result | Promise<Result>): Promise<Result>
  probe(hosts: readonly Host<M>[]): Promise<Map<string, ProbeResult>>
  isBackupWritten(): Promise<boolean>
  stop(): void
  /** Exits with an error. The service manager starts the command again. Never resolves. */
  exit(reason: string): Promise<never>
}

export interface Host<M> {
  readonly name: string
  readonly address: string
  /** Only the hosts of one side reach each other. */
  side: number
  data?: Data | undefined
  /** The ID with which an empty directory asks to join. */
  joinId?: string | undefined
  /** The journals in `removed/`, which `allwrite lost` reads. */
  aside: number[]
  /** Undefined while the host is off. */
  supervisor?: Process<M> | undefined
}

interface GrantedStop {
  readonly host: string
  readonly isPlain: boolean
  /** The number of machines when the stop was granted. */
  readonly machines: number
}

export const ports = machinePorts(0)
export const backupPlace = 'backups'

export const unavailable = (what: string): AllwriteError => new AllwriteError('unavailable', what)

export class World<M extends { readonly node: string; readonly isUp: boolean }> {
  readonly scheduler: Scheduler
  readonly hosts: readonly Host<M>[]
  readonly hasBackups: boolean
  backup: { readonly lineage: Lineage; readonly log: readonly number[]; readonly atMs: number } | undefined
  /** The option `--restore-from`. */
  restoreFrom: string | undefined
  /** True once all hosts have a release with a higher cluster version. */
  isUpgraded = false
  readonly acknowledged: number[] = []
  /** The time of the last event that no planned action could have foreseen. */
  faultMs = -Infinity
  /** The schedule so far, for the report of a failure. */
  readonly trace: string[] = []
  #lastId = 0

  constructor(scheduler: Scheduler, count: number, hasBackups: boolean) {
    this.scheduler = scheduler
    this.hasBackups = hasBackups
    this.hosts = Array.from({ length: count }, (_, at) => {
      const name = `h${at + 1}`
      return { name, address: addressKey({ host: name, ...ports }), side: 0, aside: [] }
    })
  }

  newId(): number {
    return ++this.#lastId
  }

  note(text: string): void {
    this.trace.push(`${(this.scheduler.nowMs / 1000).toFixed(2)} ${text}`)
  }

  fault(text: string): void {
    this.faultMs = this.scheduler.nowMs
    this.note(text)
  }

  /** Creates the directory of a cluster that has only this host. */
  found(host: Host<M>, registry: Registry, lineage: Lineage, log: readonly number[], isOpen: boolean): void {
    const machine = registry.machines[0]?.machine ?? assert.fail('the registry has no machine')
    const member = this.newMember(host, machine, false)
    const etcd = { id: `ca${this.newId()}`, members: [member], registry, writeNodes: noWriteNodes, log: [...log] }
    host.data = {
      etcd,
      machine,
      isOpen,
      registry,
      lineage,
      log,
      hasNode: true,
      isComplete: true,
      memberId: member.id,
      storedVersion: requiredVersion(recordOf(registry)),
      keys: { presented: etcd.id, other: undefined },
    }
  }

  newMember({ name }: Host<M>, machine: number, isLearner: boolean): EtcdMember {
    return {
      id: BigInt(this.newId()),
      name: `m${machine}`,
      peer: `${name}:${ports.etcd.peers}`,
      client: undefined,
      isLearner,
    }
  }

  /** Returns the hosts that run a machine of this etcd. With `from`, only those that it reaches. */
  running(etcd: Etcd, from?: Host<M>): Host<M>[] {
    return this.hosts.filter(
      ({ data, supervisor, side }) =>
        data?.etcd === etcd && supervisor?.member !== undefined && side === (from?.side ?? side),
    )
  }

  hasQuorum(etcd: Etcd, from?: Host<M>): boolean {
    const voters = etcd.members.filter(({ isLearner }) => !isLearner)
    const running = this.running(etcd, from)
    return voters.filter(({ id }) => running.some(({ data }) => data?.memberId === id)).length > voters.length / 2
  }

  /** etcd rejects the certificate of a removed machine. */
  reachesEtcd(host: Host<M>, { etcd, machine }: Data): boolean {
    return etcd.registry.machines.some((entry) => entry.machine === machine) && this.hasQuorum(etcd, host)
  }

  hasServingNode(etcd: Etcd): boolean {
    return this.running(etcd).some(({ supervisor }) => supervisor?.member?.node === 'serving')
  }

  /**
   * Performs a step of a planned action, and checks what it has left. It need not allow for a fault that followed `sinceMs`.
   * @param stop describes a machine's stop. A plain one need not allow for machines that are still starting either, and none for
   * those that have joined since it was granted
   */
  planned(text: string, etcd: Etcd, sinceMs: number, step: () => void, stop?: GrantedStop): void {
    const hasCopy = (): boolean => this.hosts.some(({ data }) => data?.etcd === etcd && data.isComplete)
    // With fewer than three machines, the cluster does not promise to tolerate a stop.
    const isTolerant =
      Math.min(etcd.registry.machines.length, stop?.machines ?? Infinity) > 2 || text.includes('member')
    // A stop can take the quorum only from a machine that reaches it.
    const hasQuorum = (): boolean =>
      stop
        ? this.running(etcd).some((one) => one.name !== stop.host && this.hasQuorum(etcd, one))
        : this.hasQuorum(etcd)
    const had = { quorum: isTolerant && hasQuorum(), node: this.hasServingNode(etcd), copy: hasCopy() }
    this.note(text)
    step()
    if (this.faultMs >= sinceMs || this.hosts.every(({ data }) => data?.etcd !== etcd)) return
    assert(!had.copy || hasCopy(), `${text}: the last copy is gone`)
    if (this.running(etcd).every(({ supervisor }) => stop?.isPlain && !supervisor?.member?.isUp)) return
    assert(!had.quorum || hasQuorum(), `${text}: the quorum is gone`)
    assert(!had.node || this.hasServingNode(etcd) || !text.includes('node'), `${text}: the last serving node is gone`)
  }
}
