/**
 * A cluster whose machines are in several regions, with one node each and a round trip of 80 ms between regions.
 *
 * @module
 */
import assert from 'node:assert/strict'
import { withClient } from '../client.ts'
import { until } from '../wait.ts'
import { addNetworkLatency, type NetworkLatency } from './latency.ts'
import { loadTableWithoutKey, startMachine, waitForAllMachinesServing, type Machine } from './machines.ts'
import type { TestBed } from './network-namespaces.ts'

export interface RegionsStatus {
  readonly machines: readonly { readonly id: string; readonly vote?: boolean }[]
  readonly nodes: readonly { readonly id: string; readonly state: string; readonly agentPid: number | null }[]
}

export interface RegionsCluster extends AsyncDisposable {
  /** The machines, in the order of the region names. */
  readonly machines: readonly Machine[]
  readonly latency: NetworkLatency
  /** Drops all traffic between the region and the others, until `bed.heal()`. */
  cutOff(region: string): void
}

/** Each host has its own network namespace, so fixed ports cannot collide. */
const basePort = 15_432
const linkPort = basePort + 9
const oneWayMs = 40

/**
 * @param regions the region of each machine. The first is the primary region. Unused hosts count as the last region.
 * @param args extra command-line arguments for every machine
 */
export const startRegions = async (
  bed: TestBed,
  regions: readonly string[],
  args: readonly string[] = [],
): Promise<RegionsCluster> => {
  const regionOf = ({ number }: { readonly number: number }): string | undefined =>
    regions[number - 1] ?? regions.at(-1)
  const latency = await addNetworkLatency(bed, oneWayMs, [linkPort], (from, to) => regionOf(from) !== regionOf(to))
  const machines: Machine[] = []
  const dispose = async (): Promise<void> => {
    bed.heal()
    await Promise.all(machines.map(({ cluster }) => cluster[Symbol.asyncDispose]()))
    latency[Symbol.dispose]()
  }
  try {
    for (const [at, region] of regions.entries()) {
      const host = bed.hosts[at]
      assert(host, 'the test bed has a host for each machine')
      // Each machine joins through the previous one, so that secondary machines admit others too.
      machines.push(
        await startMachine(host, at + 1, machines.at(-1), [
          '--base-port',
          String(basePort),
          '--region',
          region,
          ...args,
        ]),
      )
    }
    await withClient(machines[0]!.cluster.url, (client) => client.query(loadTableWithoutKey))
    await waitForAllMachinesServing(machines)
    for (const { nodeUrl } of machines)
      await until('every node has the table', () =>
        withClient(nodeUrl, (client) => client.query('select from load')).then(
          () => true,
          () => false,
        ),
      )
  } catch (error) {
    await dispose()
    throw error
  }
  return {
    machines,
    latency,
    cutOff(region) {
      for (const inside of bed.hosts.filter((host) => regionOf(host) === region)) {
        for (const outside of bed.hosts.filter((host) => regionOf(host) !== region)) {
          bed.cut(inside, outside)
          bed.cut(outside, inside)
        }
      }
    },
    [Symbol.asyncDispose]: dispose,
  }
}

/** Returns the URL of a machine's reader endpoint. */
export const readerUrlOf = ({ cluster }: Machine): string => cluster.url.replace(`:${basePort}/`, `:${basePort + 1}/`)

export const readRegionsStatus = async ({ cluster }: Machine): Promise<RegionsStatus> =>
  JSON.parse(await cluster.command(['status', '--json']))
