/**
 * Removes the machines that a declared cluster no longer has (ADR 92):
 * - the former self of a machine that has joined again with an empty disk;
 * - a machine that was started with a peer list, is away, and is in the list of no running machine.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import type { ProgressCallback } from '../control-socket/server.ts'
import { addressKey } from '../members/address.ts'
import { machineName } from '../members/credentials.ts'
import type { MachineEntry } from '../model/registry.ts'

export interface MachineView {
  readonly entry: MachineEntry
  /** How long it has not responded, in ms. Undefined if it responds. */
  readonly awayMs: number | undefined
  /** Its peer list, if it has one. */
  readonly peers: readonly string[] | undefined
}

/** A restart with a changed name takes less, in ms. */
export const unlistedGraceMs = 20_000
const checkEveryMs = 1_000

/** Returns the machine that `self` must remove next, if any. Only the first running machine with a peer list removes others. */
export const nextDeparture = (self: number, machines: readonly MachineView[]): MachineEntry | undefined => {
  const running = machines.filter(({ awayMs }) => awayMs === undefined)
  if (running.find(({ peers }) => peers !== undefined)?.entry.machine !== self) return undefined
  const listed = new Set(running.flatMap(({ peers = [] }) => peers))
  return machines.find(({ entry, awayMs }) => {
    if (awayMs === undefined) return false
    // The removal of a machine that is leaving was decided earlier, and only needs to be completed.
    if (entry.leaving === true) return true
    return entry.isDeclared === true && !listed.has(addressKey(entry)) && awayMs >= unlistedGraceMs
  })?.entry
}

export interface DepartureOptions {
  readonly self: number
  /** Returns all registered machines, in the order in which they joined. */
  readonly machines: () => readonly (Omit<MachineView, 'awayMs'> & { readonly isLive: boolean })[]
  readonly remove: (machine: number) => Promise<void>
  readonly onProgress: ProgressCallback
}

/** Runs until `signal` aborts. A removal that fails is reported once, and retried. */
export const watchDepartures = async (options: DepartureOptions, signal: AbortSignal): Promise<void> => {
  let awaySince = new Map<number, number>()
  let reported = ''
  for (;;) {
    await delay(checkEveryMs, undefined, { signal })
    const [now, machines] = [performance.now(), options.machines()]
    const away = machines.flatMap(({ entry, isLive }) => (isLive ? [] : entry.machine))
    awaySince = new Map(away.map((machine) => [machine, awaySince.get(machine) ?? now]))
    const views = machines.map((one) => {
      const since = awaySince.get(one.entry.machine)
      return { ...one, awayMs: since === undefined ? undefined : now - since }
    })
    const departing = nextDeparture(options.self, views)
    if (departing === undefined) continue
    await options.remove(departing.machine).catch((thrown: unknown) => {
      const text = `could not remove ${machineName(departing.machine)} yet: ${AllwriteError.from(thrown).message}`
      if (text !== reported && !signal.aborted) options.onProgress(text)
      reported = text
    })
  }
}
