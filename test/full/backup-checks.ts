/** Helpers for the tests of the backups that the cluster runs by itself. */
import assert from 'node:assert/strict'
import { rmSync } from 'node:fs'
import { withClient } from '#testing/client.ts'
import { allwriteBin, startCluster, type Cluster } from '#testing/cluster.ts'
import { run } from '#testing/tools.ts'
import { until } from '#testing/wait.ts'

interface Backups {
  readonly machine: string | null
  readonly lastBackup: { readonly time: string } | null
  readonly archive: { readonly lagMs: number } | null
  readonly failures: readonly { readonly machine: string; readonly reason: string }[]
}

export const statusOf = async (cluster: Cluster): Promise<{ readonly backups: Backups; readonly http: string }> =>
  JSON.parse(await cluster.command(['status', '--json']))
export const untilBackups = (cluster: Cluster, what: string, holds: (backups: Backups) => boolean): Promise<true> =>
  until(what, async () => holds((await statusOf(cluster)).backups), { everyMs: 1_000, msMax: 120_000 })

/** Waits until `machine` has archived everything that was committed before the call. */
export const untilArchived = (cluster: Cluster, machine: string): Promise<true> => {
  const calledMs = Date.now()
  let askedMs = calledMs
  return untilBackups(cluster, `${machine} has archived all commits`, (backups) => {
    const isDone = backups.machine === machine && askedMs - (backups.archive?.lagMs ?? Infinity) > calledMs
    askedMs = Date.now()
    return isDone
  })
}

export const query = (url: string, sql: string): Promise<unknown[]> =>
  withClient(url, async (client) => (await client.query<unknown[]>({ text: sql, rowMode: 'array' })).rows?.flat())

/** @returns standard output and standard error */
export const allwrite = async (...words: string[]): Promise<string> => {
  const { code, stdout, stderr } = await run(allwriteBin, words, { msMax: 180_000 })
  assert.equal(code, 0, stderr)
  return stdout + stderr
}

export const restore = async (from: string, ...words: string[]): Promise<Cluster> => {
  const dir = `${from}-restored`
  await allwrite('restore', '--from', from, '--to', dir, '--nodes', '1', ...words)
  return startCluster({ nodes: 1, from: { dir } }).finally(() => rmSync(dir, { recursive: true }))
}
