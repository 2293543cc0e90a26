/**
 * The registry, as this supervisor reads and changes it. Every cluster has one, and only this directory knows where it is stored: in
 * the files of a single machine (local-store.ts), in etcd, or in another region. This module polls the copy in etcd, and publishes the
 * address and options that this machine was started with.
 *
 * With regions, a machine that does not hold the journal sends each change to one that does, as a compare-and-swap.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { isDeepStrictEqual } from 'node:util'
import { AllwriteError } from '../../core/errors.ts'
import { timeLimit } from '../../journal/cancel.ts'
import type { PeerOptions } from '../config/options.ts'
import type { OpenClusterDir } from '../data-dir/cluster-dir.ts'
import { currentEpoch, isNewer, isSameEpoch } from '../model/epochs.ts'
import { handoverError } from '../model/handover-error.ts'
import type { OwnAddress } from '../members/address.ts'
import { isRemoved, removedError } from '../members/revocation.ts'
import {
  isRegistryShared,
  withoutMachine,
  type MachineEntry,
  type Registry,
  type SwapResult,
} from '../model/registry.ts'
import { openRegistry, type RegistryStore } from './etcd-store.ts'
import { readRegistry, writeRegistry } from '../data-dir/registry-file.ts'
import { adoptRotationFile, LocalStore } from './local-store.ts'

/** The polling interval for the registry, in ms. */
const pollEveryMs = 1_000
/** The timeout for a registry change in etcd, in ms. */
const changeWithinMsMax = 20_000
/** The delay before a change is tried again if no holder has accepted it, in ms. */
const retryMs = 100

export interface RegistryCacheOptions {
  readonly cluster: OpenClusterDir
  /** This machine's zone. If undefined, the stored zone is kept. */
  readonly zone: string | undefined
  readonly preferZone: string | undefined
  /** Set if this machine runs with a peer list. */
  readonly peers: PeerOptions | undefined
  /** True if an earlier supervisor of a single machine has left it paused. */
  readonly isPaused: boolean
  /** Returns the address of the journal's etcd. */
  readonly etcdAddress: () => string
  /** Returns false while this machine has not finished entering the registry's epoch. */
  readonly hasEntered: () => boolean
  /** Calls {@link RegistryCache.swap} on a machine that holds the journal. Returns undefined if none responds. */
  readonly sendSwap: (base: Registry, next: Registry) => Promise<SwapResult | undefined>
  /** Called when the registry has changed. */
  readonly onChange: () => void
}

export interface RegistryCache extends Disposable {
  /** Returns the latest known registry. Callers must not modify it. */
  readonly now: () => Registry
  /**
   * Returns this machine's entry, with this start's address and options even if they have not been published yet.
   * @throws AllwriteError configuration if the machine was removed
   */
  readonly self: () => MachineEntry
  /** True if other machines share the registry. */
  readonly isShared: boolean
  /** True if the registry no longer lists this machine. */
  readonly isRemoved: boolean
  /** Sets this machine's address. `write` stores it, and `watch` publishes it. */
  setAddress(address: OwnAddress): void
  /** Opens the cluster to other machines, with this one as the first. */
  open(address: Pick<MachineEntry, 'id' | 'host' | 'isDetected'>): void
  /** Writes the local copy: the given registry, or by default the current one with this start's address and options. */
  write(registry?: Registry): void
  /**
   * Changes the registry for all machines.
   * @throws AllwriteError if etcd or the primary region does not respond, or a switchover is in progress
   */
  readonly change: (edit: (registry: Registry) => Registry) => Promise<Registry>
  /** Returns the registry as of a linearizable read. @throws AllwriteError cancelled: etcd did not respond before `signal` */
  readonly refresh: (signal: AbortSignal) => Promise<Registry>
  /** Replaces the registry with `next` if this machine holds it and it is still at the version of `base`. */
  readonly swap: (base: Registry, next: Registry) => Promise<SwapResult>
  /** Stores a registry with regions that another machine has sent or that starts an epoch, unless it is outdated. */
  readonly adopt: (next: Registry) => void
  /** Closes the connection to an etcd that no longer holds the registry. */
  closeEtcd(): void
  /** Polls the registry in etcd until `signal` aborts. */
  watch(signal: AbortSignal): Promise<void>
}

/** Replaces one field of the registry with the result of `edit`, which may be called several times, and may receive its own result. */
export const changeField = async <Name extends keyof Registry>(
  registry: Pick<RegistryCache, 'change'>,
  name: Name,
  edit: (before: Registry[Name]) => NonNullable<Registry[Name]>,
): Promise<void> => void (await registry.change((before) => ({ ...before, [name]: edit(before[name]) })))

export const createRegistryCache = (options: RegistryCacheOptions): RegistryCache => {
  const { cluster, etcdAddress } = options
  const { dir } = cluster
  const local = new LocalStore(cluster, options.isPaused)
  /** The contents of `machines.json`. A crash while the cluster was being opened can leave a file that does not count. */
  let registry = cluster.file.machine === undefined ? undefined : readRegistry(dir)
  registry &&= adoptRotationFile(dir, registry)
  let store: RegistryStore | undefined
  let isClosed = false

  const now = (): Registry => {
    if (registry === undefined && cluster.file.machine !== undefined)
      throw new AllwriteError('configuration', `the registry of machines is missing from "${dir}"`)
    return registry !== undefined && (isShared() || hasBeenRemoved()) ? registry : local.read(registry)
  }

  const persist = (next: Registry): void => {
    const stored = isShared() ? next : local.write(next)
    if (cluster.file.machine === undefined) return
    writeRegistry(dir, stored)
    registry = stored
  }

  const self = (): MachineEntry => {
    const entry = now().machines.find(({ machine }) => machine === (cluster.file.machine ?? 1))
    if (entry !== undefined) return withStartOptions(entry)
    throw removedError(cluster)
  }

  let address: OwnAddress | undefined
  const withStartOptions = (entry: MachineEntry): MachineEntry => {
    const { isDetected: _isDetected, isDeclared: _isDeclared, ...rest } = entry
    const { host, isDetected } = address ?? entry
    const { zone, peers } = options
    const started: MachineEntry = {
      ...rest,
      host,
      ...(zone !== undefined && { zone }),
      ...(isDetected && { isDetected }),
      ...(peers && { isDeclared: true }),
    }
    // Entries are also compared as JSON, where the order of the fields matters.
    return isDeepStrictEqual(started, entry) ? entry : started
  }

  /** Returns the registry with this start's address and options applied. */
  const withLocalSettings = (before: Registry): Registry => {
    const { preferZone } = options
    const machines = before.machines.map((entry) =>
      entry.machine === cluster.file.machine ? withStartOptions(entry) : entry,
    )
    return { ...before, machines, ...(preferZone !== undefined && { preferZone }) }
  }

  const hasRegions = (): boolean => registry?.epochs !== undefined
  const isShared = (): boolean => isRegistryShared(cluster.file, registry)
  const isHolder = (): boolean =>
    !hasRegions() || (now().holders?.includes(self().machine) === true && options.hasEntered())
  /** Returns the store in etcd, or undefined if this machine does not use one. */
  const shared = (): RegistryStore | undefined => {
    if (cluster.file.machine === undefined || cluster.file.journal === undefined || !isHolder()) return undefined
    if (store === undefined) store = openRegistry(now(), etcdAddress())
    else store.useAddress(etcdAddress())
    return store
  }

  const hasBeenRemoved = (): boolean => isRemoved(registry, cluster.file.machine)

  const adopt = (next: Registry): void => {
    // Removal is permanent, whatever a late response says.
    if (next === registry || hasBeenRemoved() || (hasRegions() && !isNewer(next, now()))) return
    // If a failover has lost this machine's registration, another machine may have its number.
    const { machine, id } = self()
    const isReplaced = next.machines.some((entry) => entry.machine === machine && entry.id !== id)
    persist(isReplaced ? withoutMachine(next, machine) : next)
    options.onChange()
  }

  const refresh = async (signal: AbortSignal): Promise<Registry> => {
    const registered = shared()
    if (registered !== undefined) {
      await registered.refresh(signal)
      adopt(registered.now)
    }
    return now()
  }

  /** Wraps an edit so that it counts the revision, and never changes a sealed registry. */
  const revising =
    (edit: (registry: Registry) => Registry) =>
    (before: Registry): Registry => {
      if (before.handover !== undefined) return before
      const next = edit(before)
      return next.epochs === undefined || next === before ? next : { ...next, revision: (before.revision ?? 0) + 1 }
    }

  /** Applies an edit on this machine, which holds the registry. Returns undefined if the registry is sealed. */
  const changeHere = async (edit: (registry: Registry) => Registry): Promise<Registry | undefined> => {
    const epoch = currentEpoch(now())
    let isApplied = false
    const apply = revising((before) => {
      isApplied = true
      return edit(before)
    })
    const applyToNewest = (stored: Registry): Registry => {
      // etcd lacks the changes that this machine made before it moved the journal there.
      const before = isNewer(now(), stored) ? now() : stored
      if (hasRegions() && epoch.identity !== '' && !isSameEpoch(currentEpoch(before), epoch))
        throw new AllwriteError('unavailable', 'the primary region has changed')
      isApplied = false
      return apply(before)
    }
    const registered = shared()
    const next = registered
      ? await registered.change(applyToNewest, AbortSignal.timeout(changeWithinMsMax))
      : apply(now())
    adopt(registered?.now ?? next)
    return isApplied ? next : undefined
  }

  const changeThere = async (edit: (registry: Registry) => Registry): Promise<Registry | undefined> => {
    const base = now()
    const result = base.handover === undefined ? await options.sendSwap(base, edit(base)) : undefined
    if (result !== undefined) adopt(result.registry)
    return result?.isSwapped === true ? result.registry : undefined
  }

  const change = async (edit: (registry: Registry) => Registry): Promise<Registry> => {
    for (const deadline = performance.now() + changeWithinMsMax; ; await delay(retryMs)) {
      const next = await (isHolder() ? changeHere(edit) : changeThere(edit))
      if (next !== undefined) return next
      if (performance.now() < deadline && !isClosed) continue
      if (now().handover !== undefined) throw handoverError(now())
      throw new AllwriteError('unavailable', `the primary region "${currentEpoch(now()).region}" is not responding`, {
        hint: 'If it is lost, run "allwrite region failover" first.',
      })
    }
  }

  const swap = async (base: Registry, next: Registry): Promise<SwapResult> => {
    let isSwapped = false
    const replace = (before: Registry): Registry => {
      isSwapped = !isNewer(before, base) && !isNewer(base, before)
      return isSwapped ? next : before
    }
    const result = isHolder() ? await changeHere(replace) : undefined
    return { isSwapped: result !== undefined && isSwapped, registry: result ?? now() }
  }

  const closeEtcd = (): void => {
    store?.[Symbol.dispose]()
    store = undefined
  }

  let isPublished = false
  const send = async (): Promise<boolean> => {
    const known = now()
    if (JSON.stringify(withLocalSettings(known)) !== JSON.stringify(known)) await change(withLocalSettings)
    return true
  }

  return {
    now,
    self,
    get isShared() {
      return isShared()
    },
    get isRemoved() {
      return hasBeenRemoved()
    },
    // With regions, only a holder may change the registry, so `watch` publishes the options.
    write: (next = hasRegions() ? now() : withLocalSettings(now())) => persist(next),
    open(first) {
      const opened = local.write({ ...now(), machines: [{ ...now().machines[0]!, ...first }] })
      writeRegistry(dir, opened)
      cluster.change({ machine: 1 })
      registry = adoptRotationFile(dir, opened)
    },
    setAddress: (next) => void (address = next),
    change,
    refresh,
    swap,
    adopt,
    closeEtcd,
    async watch(signal) {
      while (!signal.aborted) {
        await delay(pollEveryMs, undefined, { signal })
        using limit = timeLimit(signal, changeWithinMsMax)
        // The journal reports an etcd that does not respond.
        await refresh(limit.signal).catch(() => undefined)
        // Publish the options only once, because another machine may set a different preferred zone later.
        if (isShared() && !isPublished && !signal.aborted) isPublished = await send().catch(() => false)
      }
    },
    [Symbol.dispose]() {
      isClosed = true
      closeEtcd()
    },
  }
}
