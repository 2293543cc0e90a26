/**
 * A cluster with one machine in the primary region `us` and one in the secondary region `eu`, with latency between them.
 *
 * @module
 */
import assert from 'node:assert/strict'
import { withClient } from '../client.ts'
import { addNetworkLatency, type NetworkLatency } from './latency.ts'
import { loadTableWithoutKey, startMachine, waitForAllMachinesServing, type Machine } from './machines.ts'
import type { TestBed } from './network-namespaces.ts'

export interface TwoRegions extends AsyncDisposable {
  readonly us: Machine
  readonly eu: Machine
  readonly delay: NetworkLatency
}

/** Each host has its own network namespace, so fixed ports cannot collide. */
const basePort = 15_432

/** Returns the URL of a machine's reader endpoint. */
export const readerUrlOf = ({ cluster }: Machine): string => cluster.url.replace(`:${basePort}/`, `:${basePort + 1}/`)

/**
 * @param bed a test bed, of which the first two hosts are used
 * @param args extra command-line arguments for both machines
 */
export const startTwoRegions = async (
  bed: TestBed,
  oneWayMs: number,
  args: readonly string[] = [],
): Promise<TwoRegions> => {
  const [one, two] = bed.hosts
  assert(one && two)
  const optionsOf = (region: string): string[] => ['--base-port', String(basePort), '--region', region, ...args]
  const delay = await addNetworkLatency(bed, 0, [basePort + 9], (from, to) => from === one || to === one)
  const us = await startMachine(one, 1, undefined, optionsOf('us'))
  const eu = await startMachine(two, 2, us, optionsOf('eu'))
  await withClient(us.cluster.url, (client) => client.query(loadTableWithoutKey))
  await waitForAllMachinesServing([us, eu])
  delay.set(oneWayMs)
  return {
    us,
    eu,
    delay,
    async [Symbol.asyncDispose]() {
      bed.heal()
      for (const { cluster } of [eu, us]) await cluster[Symbol.asyncDispose]()
      delay[Symbol.dispose]()
    },
  }
}
