/**
 * Helpers for the tests of regions.
 */
import assert from 'node:assert/strict'
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { withClient } from '#testing/client.ts'
import { assertAllEqual } from '#testing/equality.ts'
import { lostRows, type Load } from '#testing/load.ts'
import { comparableCluster, type Machine } from '#testing/test-bed/machines.ts'
import { until } from '#testing/wait.ts'

interface Epochs {
  readonly epochs: readonly { readonly number: number; readonly region: string }[]
}

const read = ({ cluster }: Machine, name: string): string | undefined =>
  existsSync(join(cluster.dir, name)) ? readFileSync(join(cluster.dir, name), 'utf8') : undefined

export const registryOf = (
  machine: Machine,
): Epochs & { readonly handover?: object; readonly holders: readonly number[]; readonly isRpoSuspended?: boolean } =>
  JSON.parse(read(machine, 'machines.json') ?? '')

export const localStateOf = (machine: Machine): Epochs & { readonly promise?: object } =>
  JSON.parse(read(machine, 'region.json') ?? '{"epochs":[{"number":1}]}')

export const epochOf = ({ epochs }: Epochs): number => epochs.at(-1)!.number
export const primaryOf = (machine: Machine): string => registryOf(machine).epochs.at(-1)!.region

/** Waits until all machines have entered the same epoch, and report that all nodes are serving. */
export const waitUntilSettled = async (machines: readonly Machine[]): Promise<void> => {
  const isSettled = async (): Promise<boolean> => {
    const epochs = machines.flatMap((machine) => [registryOf(machine), localStateOf(machine)].map(epochOf))
    if (new Set(epochs).size > 1) return false
    const nodes = await Promise.all(machines.map(({ cluster }) => cluster.status()))
    return nodes.flat().every(({ state }) => state === 'serving')
  }
  await until('all machines are in one epoch and serving', isSettled, { msMax: 180_000, everyMs: 250 })
}

/** Waits until each of the load's URLs, numbered from 1, has acknowledged several more rows. */
export const waitForWrites = async (load: Load, urls = load.urls.map((_, at) => at + 1)): Promise<void> => {
  const from = load.acknowledged.length
  const hasWritten = (url: number): boolean =>
    load.acknowledged.slice(from).filter(({ node }) => node === url).length >= 5
  await until(`endpoints ${urls.join()} acknowledge writes`, () => urls.every(hasWritten), { msMax: 120_000 })
}

/**
 * Asserts that the nodes are equal, that no row was written twice, and that each acknowledged row is either present or in
 * the report of `allwrite region lost`, but not both.
 * @returns the acknowledged rows that were lost
 */
export const assertPresentOrReported = async (
  machines: readonly Machine[],
  load: Load,
): Promise<Load['acknowledged']> => {
  await assertAllEqual(comparableCluster(machines), 120_000)
  const missing = await withClient(machines[0]!.nodeUrl, async (client) => {
    const { rows } = await client.query('select id from load group by id having count(*) > 1')
    assert.deepEqual(rows, [], 'rows written twice')
    return new Set(await lostRows(load, client))
  })
  const reports = await Promise.all(machines.map(({ cluster }) => cluster.command(['region', 'lost', '--json'])))
  const reported = new Set([...reports.join().matchAll(/"id": ?"([\d-]+)"/g)].map(([, id]) => id))
  assert.deepEqual(
    [...missing].filter((id) => !reported.has(id)),
    [],
    'acknowledged rows that are neither present nor reported',
  )
  return load.acknowledged.filter(({ id }) => missing.has(id))
}
