/**
 * One four-node cluster that many test files share, because starting a cluster takes longer than most of them run.
 * scripts/test.mjs starts it and runs the files in test/system/shared/ and test/full/shared/ against it. They run
 * sequentially, because comparing nodes requires that no client writes.
 *
 * Contract
 * 1. Each file gets its own database, which is dropped when the file ends. Roles are cluster-wide, so a file must drop
 *    the roles that it creates.
 * 2. This interface cannot kill or stop processes, or change cluster-wide settings. A test that needs to do so starts
 *    its own cluster.
 * 3. If any node's process was replaced while a file ran, or an agent logged an ERROR, the file fails at its end.
 * 4. If there is no shared cluster, as when a file is run by itself, the file gets its own.
 *
 * @module
 */
import assert from 'node:assert/strict'
import { basename } from 'node:path'
import { anyError, watchAgentErrors } from './agent-errors.ts'
import { connectEventual, connectTo, readStatus } from './cluster-client.ts'
import { allwriteBin, startCluster } from './cluster.ts'
import type { Cluster, NodeInfo } from './cluster.ts'
import { readMetrics, withConflictCheck } from './conflict-check.ts'
import { assertAllEqual } from './equality.ts'
import { servingPids } from './convergence.ts'
import { run } from './tools.ts'
import { untilSucceeds } from './wait.ts'

/** The part of the cluster interface that is safe to share. */
export type SharedCluster = Pick<Cluster, 'url' | 'nodes' | 'urlOf' | 'connect' | 'status'> & AsyncDisposable

/** The environment variable that passes the shared cluster's directory to the test files. */
const folderVariable = 'ALLWRITE_TEST_SHARED'

/** Opens the shared cluster for the calling file, or starts a private one. The caller must dispose of it. */
export const openSharedCluster = (): Promise<SharedCluster> => {
  const dir = process.env[folderVariable]
  return dir === undefined ? startCluster({ nodes: 4 }) : openDatabase(dir)
}

interface Told {
  readonly http: string
  readonly cluster: string
  readonly nodes: readonly NodeInfo[]
}

const openDatabase = async (dir: string): Promise<SharedCluster> => {
  const { code, stdout, stderr } = await run(allwriteBin, ['status', '--json', '--data', dir])
  assert.equal(code, 0, stderr)
  const { http, cluster: endpoint, nodes } = JSON.parse(stdout) as Told
  const own = basename(process.argv[1] ?? '').replace(/\.test\.js$/, '')
  const urlOf = (number: number, database = own): string => {
    const node = nodes.find(({ id }) => id === `n${number}`)
    assert(node, `the cluster has no node n${number}`)
    return inDatabase(node.url, database)
  }
  const cluster = {
    url: inDatabase(endpoint, own),
    nodes: nodes.map((node, index) => ({ ...node, url: urlOf(index + 1) })),
    urlOf: (number: number) => urlOf(number),
    connect: (number: number, database?: string) => connectEventual(urlOf(number, database)),
    status: () => readStatus(http),
  }
  const administer = async (sql: string): Promise<void> => {
    // If the machine is overloaded for a second, its servers count as unresponsive and new connections are rejected.
    const client = await untilSucceeds('node 1 takes connections', () => connectTo(urlOf(1, 'postgres')))
    try {
      await client.query(sql)
    } finally {
      await client.end()
    }
  }
  const errors = watchAgentErrors(dir)
  const atStart = await servingPids(cluster)
  await administer(`create database "${own}"`)
  await assertAllEqual(cluster)
  const shared: SharedCluster = {
    ...cluster,
    [Symbol.asyncDispose]: async () => {
      await administer(`drop database "${own}" with (force)`)
      errors.check()
      assert.deepEqual(await servingPids(cluster), atStart, 'all nodes have served all the time')
    },
  }
  return withConflictCheck(shared, { api: http, database: own, before: await readMetrics(http) })
}

const inDatabase = (url: string, database: string): string =>
  Object.assign(new URL(url), { pathname: encodeURIComponent(database) }).href

/** Starts the cluster that the files of a run share. */
export const shareCluster = async (): Promise<AsyncDisposable & { readonly env: Readonly<Record<string, string>> }> => {
  // Each file checks the logs itself, so that an ERROR fails the file that caused it and only that one.
  const cluster = await startCluster({ nodes: 4, expectedErrors: [anyError] })
  return { env: { [folderVariable]: cluster.dir }, [Symbol.asyncDispose]: () => cluster[Symbol.asyncDispose]() }
}
