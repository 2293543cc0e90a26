/**
 * This machine's use of etcd for the journal: its member, the journal's move to etcd, and the quorum.
 *
 * @module
 */
import { existsSync, mkdirSync, renameSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { AllwriteError } from '../../core/errors.ts'
import { ownEtcd, pathsOf, type OpenClusterDir } from '../data-dir/cluster-dir.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import { socketsIn } from '../data-dir/socket-dir.ts'
import type { OpenRegions } from '../regions/open.ts'
import type { MachineStatus } from '../model/status.ts'
import { listenAddressFor } from '../members/address.ts'
import { machineName } from '../members/credentials.ts'
import type { RegistryCache } from '../registry/registry-cache.ts'
import { createManagedEtcd, type ManagedEtcd } from './managed-etcd.ts'
import { isEtcdReady, missingQuorum } from '../model/quorum.ts'
import { holdersOf } from '../model/registry.ts'
import type { MachinesOptions } from './options.ts'
import type { OtherMachines } from './other-machines.ts'

/** A missing quorum is reported after this long, ms: a start or an election takes less. */
const quorumGraceMs = 5_000

interface Parts {
  readonly options: MachinesOptions
  readonly registry: RegistryCache
  readonly others: OtherMachines
  readonly controller: OpenRegions['controller']
  readonly status: () => readonly MachineStatus[] | undefined
}

export class JournalEtcd {
  readonly #parts: Parts
  readonly #cluster: OpenClusterDir
  #member: ManagedEtcd
  #announcedAddress = ''
  #quorumSeenAt = performance.now()
  #reportedQuorum: string | undefined
  #wasReady: boolean

  constructor(parts: Parts) {
    this.#parts = parts
    this.#cluster = parts.options.cluster
    this.#member = this.#createMember()
    this.#wasReady = this.#cluster.file.journal === undefined
  }

  /** This machine's etcd member. {@link discard} replaces it. */
  get member(): ManagedEtcd {
    return this.#member
  }

  /** The description of a missing quorum, once it has been reported. */
  get reportedQuorum(): string | undefined {
    return this.#reportedQuorum
  }

  /** False if this machine should have a running voting member, but has none. */
  get isReady(): boolean {
    return this.#cluster.file.journal !== ownEtcd || !this.#isUsed() || this.#parts.others.size === 0 || this.#wasReady
  }

  /** Returns true if this machine has a member or a claim in the etcd of the current epoch, or is to get one. */
  #isUsed(): boolean {
    const { controller, registry } = this.#parts
    return (
      this.#cluster.file.journal !== undefined &&
      controller.hasEntered &&
      holdersOf(registry.now()).some(({ machine }) => machine === this.#cluster.file.machine)
    )
  }

  #createMember(): ManagedEtcd {
    const { options, registry, others } = this.#parts
    return createManagedEtcd({
      dir: this.#cluster.dir,
      bin: options.etcdBin,
      self: registry.self,
      listenAt: (host) => listenAddressFor(options.listen, host),
      registry: registry.now,
      refreshRegistry: registry.refresh,
      isJournalConnected: options.isJournalConnected,
      onPoll: () => this.#onPoll(),
      isLive: (machine) => others.get(machine)?.isLive ?? false,
      lacksData: (machine) =>
        this.#parts.status()?.find(({ id }) => id === machineName(machine))?.data === 'incomplete',
      lease: options.lease,
      onProgress: options.onProgress,
    })
  }

  address(): string {
    const { journal = '' } = this.#cluster.file
    return journal === ownEtcd ? this.#member.address() : journal
  }

  /** Passes a changed address to the journal process. */
  announceAddress(): void {
    const address = this.#isUsed() ? this.address() : ''
    if (this.#announcedAddress !== '' && address !== '' && address !== this.#announcedAddress)
      this.#parts.options.moveJournal(address)
    this.#announcedAddress = address
  }

  /** Runs this machine's member, if it should have one. */
  runIfUsed(): void {
    if (this.#isUsed() && this.#cluster.file.journal === ownEtcd) this.#member.run()
  }

  /** Moves the journal to a new etcd, so that other machines can use it. */
  async moveJournal(onProgress: ProgressCallback): Promise<void> {
    const { options, controller, registry } = this.#parts
    const { cluster, renewJournal } = options
    const moving = this.#member
    onProgress('starting etcd for the journal')
    await moving.begin()
    if (moving !== this.#member || controller.role !== 'holder')
      throw new AllwriteError('cancelled', 'the primary region has changed')
    // From here on the registry is authoritative, so it must have what `cluster.json` has gained since it was written.
    registry.write()
    // After a crash from this point on, the next start completes the move.
    cluster.change({ journal: ownEtcd })
    try {
      await renewJournal()
    } catch (thrown) {
      // Fall back to the file journal. If the journal did move after all, reopening it as a file journal fails, and it
      // continues in etcd.
      cluster.change({ journal: undefined })
      await renewJournal().catch(async () => {
        cluster.change({ journal: ownEtcd })
        await renewJournal()
      })
      if (cluster.file.journal === undefined) throw thrown
    }
    moving.run()
  }

  /** Kills the member and removes its data. @param keep true if the data is moved aside instead */
  async discard(keep: boolean): Promise<void> {
    const { dir } = this.#cluster
    await this.#member.kill()
    this.#member = this.#createMember()
    this.#reportedQuorum = undefined
    this.#parts.registry.closeEtcd()
    this.#announcedAddress = ''
    if (this.#cluster.file.journal !== undefined) this.#cluster.change({ journal: undefined })
    const [path, { removed }] = [join(dir, 'etcd'), pathsOf(dir)]
    if (!keep || !existsSync(path)) return rmSync(path, { recursive: true, force: true })
    mkdirSync(removed, { recursive: true, mode: 0o700 })
    renameSync(path, join(removed, `etcd-${new Date().toISOString().replaceAll(/[-:.]/g, '')}`))
  }

  #reportQuorum(): void {
    const { options, status } = this.#parts
    const missing = missingQuorum(status() ?? [])
    if (missing === undefined) this.#quorumSeenAt = performance.now()
    else if (performance.now() - this.#quorumSeenAt < quorumGraceMs) return
    if (missing !== this.#reportedQuorum) options.onProgress(missing ?? 'quorum reached')
    this.#reportedQuorum = missing
  }

  #onPoll(): void {
    const { registry, status } = this.#parts
    this.#reportQuorum()
    const machines = status()
    // A poll without a quorum says nothing about the votes. One slow poll must not take all machines out of service.
    if (machines === undefined || missingQuorum(machines) === undefined)
      this.#wasReady = machines === undefined || isEtcdReady(machines, machineName(registry.self().machine))
  }

  /** Returns the etcd- and region-related part of the journal process's configuration. */
  journalConfig(): object {
    const { options, controller, registry } = this.#parts
    const { machine, journal } = this.#cluster.file
    if (machine === undefined) return journal === undefined ? {} : { etcd: journal, move: true }
    const settings = controller.journalSettings()
    const isWitness = this.#cluster.file.members.length === 0
    const common = { ...(isWitness && { isWitness }), ...(settings && { regions: settings }) }
    if (journal === undefined || controller.role !== 'holder') return common
    const donors = holdersOf(registry.now()).flatMap((entry) =>
      entry.machine === machine ? [] : [socketsIn(options.runtimeDir).journalOf(entry.machine)],
    )
    // A machine that moves its journal to etcd keeps its existing entries. The log in etcd starts after them.
    const move = journal === ownEtcd && (settings === undefined || registry.now().etcd === undefined)
    return { etcd: this.address(), machine, donors, move, ...common }
  }
}
