/**
 * Asks the other machines whether this one was removed, and whether the peer list names another cluster.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import { openPeerList } from '../peers/declaration.ts'
import { findOtherCluster } from '../peers/other-cluster.ts'
import type { RegistryCache } from './registry-cache.ts'
import { withoutMachine } from './registry.ts'
import { askForRevocation } from './revocation.ts'
import type { MachinesOptions } from './options.ts'
import type { OtherMachines } from './other-machines.ts'

/** Interval at which a machine asks unresponsive machines whether it was removed, ms. */
const revocationCheckEveryMs = 2_000

interface Parts {
  readonly options: MachinesOptions
  readonly registry: RegistryCache
  readonly others: OtherMachines
  readonly peerList: ReturnType<typeof openPeerList>
  readonly signal: AbortSignal
  readonly isStarted: () => boolean
}

/** The functions take the number of this machine. */
export interface PeerWatch {
  /** Set if the last check has found a peer in another cluster. */
  readonly otherCluster: AllwriteError | undefined
  check(machine: number): Promise<void>
  /** Repeats the check until this machine is removed. Rejects when the signal aborts. */
  watch(machine: number): Promise<void>
}

export function createPeerWatch({ options, registry, others, peerList, signal, isStarted }: Parts): PeerWatch {
  const { dir } = options.cluster

  /** Records the removal if another machine has revoked this one. A machine that sends its reports has not. */
  const checkRevocation = async (machine: number): Promise<void> => {
    const silent = registry
      .now()
      .machines.filter((entry) => entry.machine !== machine && !others.get(entry.machine)?.isLive)
    if (silent.length === 0) return
    const secret = options.peers && peerList.read().secret
    const epochs = await askForRevocation({ dir, machine, registry: registry.now(), secret }, silent)
    if (epochs === undefined || signal.aborted) return
    registry.write(withoutMachine({ ...registry.now(), ...(epochs.length > 0 && { epochs }) }, machine))
  }

  let otherCluster: AllwriteError | undefined
  const check = async (machine: number): Promise<void> => {
    const [found] = await Promise.all([
      options.peers && findOtherCluster(peerList.read(), registry.now()),
      checkRevocation(machine),
    ])
    if (found !== undefined && otherCluster === undefined && isStarted()) options.onProgress(found.message)
    otherCluster = found
  }

  const watch = async (machine: number): Promise<void> => {
    while (!registry.isRemoved) {
      await delay(revocationCheckEveryMs, undefined, { signal })
      await check(machine).catch(() => undefined)
    }
    options.onRemoved()
  }

  return {
    check,
    watch,
    get otherCluster() {
      return otherCluster
    },
  }
}
