/**
 * Removes the machines that a declared cluster no longer has (ADR 92):
 * - the former self of a machine that has joined again with an empty disk;
 * - a machine that was started with a peer list, is away, and is in the list of no running machine.
 *
 * @module
 */
import type { ProgressCallback } from '../control-socket/server.ts'
import type { Controller } from '../controller.ts'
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
  /** A monotonic clock, in ms. */
  readonly now: () => number
}

/** Each step is the number of a machine to remove. */
export function departureController(options: DepartureOptions): Controller<number> {
  let awaySince = new Map<number, number>()
  return {
    everyMs: checkEveryMs,
    next() {
      const [now, machines] = [options.now(), options.machines()]
      const away = machines.flatMap(({ entry, isLive }) => (isLive ? [] : entry.machine))
      awaySince = new Map(away.map((machine) => [machine, awaySince.get(machine) ?? now]))
      const views = machines.map((one) => {
        const since = awaySince.get(one.entry.machine)
        return { ...one, awayMs: since === undefined ? undefined : now - since }
      })
      return nextDeparture(options.self, views)?.machine
    },
    perform: options.remove,
    onFailure: (message, machine = 0) => options.onProgress(`could not remove ${machineName(machine)} yet: ${message}`),
  }
}
