/**
 * This supervisor's copy of the registry. It is stored in the cluster directory, and also in etcd once the cluster has
 * one. This module polls the copy in etcd, and publishes the zone options that this machine was started with.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import type { OpenClusterDir } from '../data-dir/cluster-dir.ts'
import { isRemoved, removedError } from './revocation.ts'
import { openRegistry, readRegistry, writeRegistry } from './registry.ts'
import type { MachineEntry, Registry, RegistryStore } from './registry.ts'

/** The polling interval for the registry, in ms. */
const pollEveryMs = 1_000
/** The timeout for a registry change in etcd, in ms. */
const changeWithinMsMax = 20_000

export interface RegistryCacheOptions {
  readonly cluster: OpenClusterDir
  /** This machine's zone. If undefined, the stored zone is kept. */
  readonly zone: string | undefined
  readonly preferZone: string | undefined
  /** Returns the address of the journal's etcd. */
  readonly etcdAddress: () => string
  /** Called when the registry has changed. */
  readonly onChange: () => void
}

export interface RegistryCache extends Disposable {
  /**
   * Returns the current registry.
   * @throws AllwriteError internal if the cluster was never opened to other machines
   */
  readonly now: () => Registry
  /**
   * Returns this machine's entry.
   * @throws AllwriteError configuration if the machine was removed
   */
  readonly self: () => MachineEntry
  /** True if the registry is in etcd, where all machines share it. */
  readonly isShared: boolean
  /** True if the registry no longer lists this machine. */
  readonly isRemoved: boolean
  /** Writes the local copy: the given registry, or by default the current one with this start's zone options. */
  write(registry?: Registry): void
  /**
   * Changes the registry for all machines.
   * @throws AllwriteError if the cluster has no etcd, or etcd does not respond
   */
  readonly change: (edit: (registry: Registry) => Registry) => Promise<Registry>
  /** Returns the registry as of a linearizable read. @throws AllwriteError cancelled: etcd did not respond before `signal` */
  readonly refresh: (signal: AbortSignal) => Promise<Registry>
  /** Polls the registry in etcd until `signal` aborts. */
  watch(signal: AbortSignal): Promise<void>
}

export const createRegistryCache = (options: RegistryCacheOptions): RegistryCache => {
  const { cluster, etcdAddress } = options
  const { dir } = cluster
  let registry = readRegistry(dir)
  let store: RegistryStore | undefined

  /** While the journal is still local, `cluster.json` is authoritative for this machine's nodes. */
  const now = (): Registry => {
    const { machine } = cluster.file
    if (registry === undefined || machine === undefined)
      throw new AllwriteError('internal', 'the machine registry is not initialized')
    if (cluster.file.journal !== undefined) return registry
    const { members, nextNode } = cluster.file
    return { ...registry, members: members.map((node) => ({ node, machine })), nextNode }
  }

  const self = (): MachineEntry => {
    const entry = now().machines.find(({ machine }) => machine === cluster.file.machine)
    if (entry !== undefined) return entry
    throw removedError(cluster)
  }

  /** Returns the registry with this start's zone options applied. */
  const withWishes = (before: Registry): Registry => {
    const { zone, preferZone } = options
    const machines = before.machines.map((entry) =>
      entry.machine === cluster.file.machine && zone !== undefined ? { ...entry, zone } : entry,
    )
    return { ...before, machines, ...(preferZone !== undefined && { preferZone }) }
  }

  const isShared = (): boolean => cluster.file.machine !== undefined && cluster.file.journal !== undefined
  /** Returns the store in etcd, or undefined if the cluster has no etcd yet. */
  const shared = (): RegistryStore | undefined => {
    if (!isShared()) return undefined
    if (store === undefined) store = openRegistry(dir, now(), etcdAddress())
    else store.useAddress(etcdAddress())
    return store
  }

  const hasBeenRemoved = (): boolean => isRemoved(registry, cluster.file.machine)

  const adopt = ({ now: next }: RegistryStore): void => {
    // Removal is permanent, whatever a late response says.
    if (next === registry || hasBeenRemoved()) return
    registry = next
    options.onChange()
  }

  const refresh = async (signal: AbortSignal): Promise<Registry> => {
    const registered = shared()
    if (registered !== undefined) {
      await registered.refresh(signal)
      adopt(registered)
    }
    return now()
  }

  const change = async (edit: (registry: Registry) => Registry): Promise<Registry> => {
    const registered = shared()
    if (registered === undefined) throw new AllwriteError('internal', 'the cluster has no etcd')
    const next = await registered.change(edit, AbortSignal.timeout(changeWithinMsMax))
    adopt(registered)
    return next
  }

  let isSaid = false
  const send = async (): Promise<boolean> => {
    const known = now()
    if (JSON.stringify(withWishes(known)) !== JSON.stringify(known)) await change(withWishes)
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
    write(next = withWishes(now())) {
      registry = next
      writeRegistry(dir, next)
    },
    change,
    refresh,
    async watch(signal) {
      while (!signal.aborted) {
        await delay(pollEveryMs, undefined, { signal })
        // The journal reports an etcd that does not respond.
        await refresh(AbortSignal.any([signal, AbortSignal.timeout(changeWithinMsMax)])).catch(() => undefined)
        // Publish the options only once, because another machine may set a different preferred zone later.
        if (isShared() && !isSaid && !signal.aborted) isSaid = await send().catch(() => false)
      }
    },
    [Symbol.dispose]: () => store?.[Symbol.dispose](),
  }
}
