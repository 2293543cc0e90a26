/**
 * Finds out whether this machine may serve. It asks the other machines whether it was removed, whether a recovery has
 * superseded it, and whether they hold another cluster (members/survey.ts). It also asks the backup destination.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import { acceptedSecrets } from '../../core/secrets.ts'
import { askDestination, isStillWritten, tellDestination } from '../peers/destination.ts'
import { stepForDestination } from '../peers/generation.ts'
import type { Lineage } from '../model/lineage.ts'
import {
  readLaterGeneration,
  readLineage,
  recordLaterGeneration,
  settleLineage,
  supersededError,
} from '../data-dir/lineage-file.ts'
import { differentClustersError, survey, type Survey } from '../members/survey.ts'
import type { PeerList } from '../peers/declaration.ts'
import { probeAll } from '../members/probe.ts'
import { addressKey } from '../members/address.ts'
import type { RegistryCache } from '../registry/registry-cache.ts'
import { withoutMachine } from '../model/registry.ts'
import { askForRevocation, removedError } from '../members/revocation.ts'
import type { MachinesOptions } from './options.ts'
import type { OtherMachines } from './other-machines.ts'
import { ownDataState } from '../data-dir/data-state.ts'

const checkEveryMs = 2_000
/** A bucket bills each request, so only one of this many checks asks it. */
const checksPerDestinationCheck = 30

const serveAnyway = 'To serve anyway, start with --forget backup-to, and without the backup options.'

interface Parts {
  readonly options: MachinesOptions
  readonly registry: RegistryCache
  readonly others: OtherMachines
  readonly peerList: PeerList
  readonly signal: AbortSignal
}

const alone: Survey = { later: undefined, foreign: [], hasMajority: true, serving: [], silent: [] }

export class PeerWatch {
  readonly #parts: Parts
  readonly #dir: string
  #lineage: Lineage | undefined
  #later: Lineage | undefined
  #last = alone
  /** True if the destination holds a generation that this one would replace, and that may still be serving. */
  #mayReplaceLiveCluster = false

  constructor(parts: Parts) {
    this.#parts = parts
    this.#dir = parts.options.cluster.dir
    this.#lineage = readLineage(this.#dir)
    this.#later = readLaterGeneration(this.#dir)
  }

  /** As of this machine's start, so it may lack a regional failover. */
  get lineage(): Lineage | undefined {
    return this.#lineage
  }

  /** Set if this machine was removed or superseded. */
  get exclusion(): AllwriteError | undefined {
    const { registry, options } = this.#parts
    if (this.#later !== undefined) return supersededError(this.#later)
    return registry.isRemoved ? removedError(options.cluster) : undefined
  }

  /** Set if the peer list names another cluster, and this one lacks a majority of the list. */
  get otherCluster(): AllwriteError | undefined {
    const { foreign, hasMajority } = this.#last
    return foreign.length > 0 && !hasMajority ? differentClustersError(foreign) : undefined
  }

  /** Returns the secrets with which this machine sends and accepts probes. */
  secrets(): readonly string[] {
    const { options, peerList } = this.#parts
    return [...(options.peers ? [peerList.read().secret] : []), ...acceptedSecrets(options.cluster.secrets)]
  }

  /**
   * The first check of a start, which needs no quorum. A superseded machine may never get one.
   * @throws AllwriteError configuration if this machine must not start
   */
  async requireMembership(): Promise<void> {
    const { cluster, processes } = this.#parts.options
    if (this.#lineage === undefined && ownDataState(cluster) === 'complete')
      this.#lineage = await settleLineage(this.#dir)
    const { serving } = await this.#checkOrRefuse()
    const mayHavePeers = cluster.file.machine !== undefined && processes.journal.pid === undefined
    if (mayHavePeers && serving.length === 0) await this.#compareWithDestination().catch(() => undefined)
    if (this.exclusion !== undefined) throw this.exclusion
  }

  async #checkOrRefuse(): Promise<Survey> {
    const found = await this.#check(true)
    this.#parts.signal.throwIfAborted()
    const refusal = this.exclusion ?? this.otherCluster
    if (refusal !== undefined) throw refusal
    return found
  }

  /**
   * Resolves when the nodes may start. Call it once the journal runs: machines that were down at the first check may respond now.
   * @param isServing true if the nodes are running already, under an earlier supervisor
   * @throws AllwriteError configuration if this machine must not start
   */
  async confirmGeneration(isServing: boolean): Promise<void> {
    const { options, signal } = this.#parts
    this.#lineage = await settleLineage(this.#dir)
    if (isServing) return
    for (let reported = ''; ; await delay(checkEveryMs, undefined, { signal })) {
      const reason = await this.#whyWait(await this.#checkOrRefuse())
      if (this.exclusion !== undefined) throw this.exclusion
      if (reason === undefined) return
      if (reason !== reported) options.onProgress(`waiting: ${reason}`)
      reported = reason
    }
  }

  async #whyWait({ serving, foreign, silent }: Survey): Promise<string | undefined> {
    if (serving.length > 0) return undefined
    if (foreign.length > 0) {
      const { message, hint } = differentClustersError(foreign)
      return `${message}. ${hint}`
    }
    try {
      await this.#compareWithDestination()
      return undefined
    } catch (thrown) {
      const { message } = AllwriteError.from(thrown)
      if (this.#mayReplaceLiveCluster)
        return `cannot check that no other cluster still writes to the backup destination (${message}). ${serveAnyway}`
      if (silent.length === 0) return undefined
      return `cannot rule out a recovery, because neither ${silent.join(', ')} nor the backup destination answers (${message}). ${serveAnyway}`
    }
  }

  async #compareWithDestination(): Promise<void> {
    const { options, signal } = this.#parts
    const [{ destination }, own] = [options, readLineage(this.#dir)]
    if (destination === undefined || own === undefined) return
    const theirs = await askDestination(destination, signal)
    // An unmounted directory looks like an empty one.
    if (theirs === undefined && options.hasBackupSchedule)
      throw new AllwriteError('unavailable', `there are no backups in "${destination.where}"`)
    if (theirs === undefined) return
    const step = stepForDestination(own, theirs, options.isUp())
    if (step === undefined) return
    if (step === 'giveWay') return this.#giveWayTo(theirs)
    this.#mayReplaceLiveCluster = step === 'announceIfIdle'
    if (this.#mayReplaceLiveCluster && (await isStillWritten(destination, options.onProgress, signal)))
      return this.#giveWayTo(theirs)
    this.#mayReplaceLiveCluster = false
    // If this fails, the backups repeat it, and report the failure.
    await tellDestination(destination, own, signal).catch(() => undefined)
  }

  #giveWayTo(later: Lineage): void {
    // The machine stops even if its disk is full.
    this.#later = later
    recordLaterGeneration(this.#dir, later)
  }

  /** A machine that sends its reports is in this generation and has not removed this one, so only a start asks it. */
  async #check(isStarting: boolean): Promise<Survey> {
    const { options, registry, others, peerList, signal } = this.#parts
    const { machine } = options.cluster.file
    if (machine === undefined || this.exclusion !== undefined) return alone
    const { machines } = registry.now()
    const asked = machines.filter((one) => one.machine !== machine && (isStarting || !others.isLive(one.machine)))
    const listed = options.peers ? peerList.read().peers : []
    const registered = new Set([...machines, registry.self()].map(addressKey))
    const probed = probeAll([...asked, ...listed.filter((peer) => !registered.has(addressKey(peer)))], this.secrets())
    const epochs = await askForRevocation({ dir: this.#dir, machine, registry: registry.now(), probed }, asked)
    const own = { lineage: readLineage(this.#dir), registry: registry.now(), listed: listed.map(addressKey) }
    const found = survey(own, await probed)
    if (signal.aborted) return found
    if (found.later !== undefined) this.#giveWayTo(found.later)
    else if (epochs !== undefined)
      registry.write(withoutMachine({ ...registry.now(), ...(epochs.length > 0 && { epochs }) }, machine))
    if (!isStarting && found.foreign.length > this.#last.foreign.length)
      options.onProgress(differentClustersError(found.foreign).message)
    // A machine that sends its reports is in this generation, even if its probe has failed.
    const live = others.all.filter(({ isLive }) => isLive).map(({ entry }) => addressKey(entry))
    return (this.#last = { ...found, silent: found.silent.filter((address) => !live.includes(address)) })
  }

  /** Repeats the check until this machine is excluded. Rejects when the signal aborts. */
  async watch(): Promise<void> {
    const { options } = this.#parts
    for (let checks = 1; this.exclusion === undefined; checks++) {
      await delay(checkEveryMs, undefined, { signal: this.#parts.signal })
      await this.#check(false).catch(() => undefined)
      if (checks % checksPerDestinationCheck === 0 && options.hasBackupSchedule && options.isUp())
        await this.#compareWithDestination().catch(() => undefined)
    }
    options.onRemoved()
  }
}
