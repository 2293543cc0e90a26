/**
 * Conditions that make a cluster slow although nothing has failed. Each is over when its promise resolves, and restricts only the
 * processes and the disk of the given clusters.
 *
 * @module
 */
import assert from 'node:assert/strict'
import { execFile, spawn } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { existsSync, mkdirSync, readFileSync, rmdirSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { promisify } from 'node:util'
import { Client } from 'pg'
import type { Cluster } from '../cluster.ts'
import { errnoOf } from '../errors.ts'
import { processesOf, signal } from '../processes.ts'
import { runFor, until } from '../wait.ts'

const run = promisify(execFile)
const periodMs = 100

/** Each process is a session of its own, as other programs would be. It ends by itself if the test dies. */
export async function busyProcesses(count: number, ms: number): Promise<void> {
  const script = `while ((SECONDS < ${Math.ceil(ms / 1000) + 5})); do :; done`
  const children = Array.from({ length: count }, () =>
    spawn('bash', ['-c', script], { detached: true, stdio: 'ignore' }),
  )
  await runFor(ms)
  for (const child of children) child.kill('SIGKILL')
}

/** Creates a group with a quota inside this process's own. Returns undefined without root or a cgroup v1 CPU controller. */
function createCpuGroup(cores: number): string | undefined {
  const own = /^\d+:cpu(?:,cpuacct)?:(.*)$/m.exec(readFileSync('/proc/self/cgroup', 'utf8'))?.[1]
  if (own === undefined) return undefined
  const group = join('/sys/fs/cgroup/cpu', own, `allwrite-test-${randomUUID()}`)
  try {
    mkdirSync(group)
    writeFileSync(join(group, 'cpu.cfs_quota_us'), String(cores * periodMs * 1000))
    return group
  } catch {
    if (existsSync(group)) rmdirSync(group)
    return undefined
  }
}

function moveTo(group: string, pid: number | string): void {
  try {
    writeFileSync(join(group, 'cgroup.procs'), String(pid))
  } catch (thrown) {
    if (errnoOf(thrown) !== 'ESRCH') throw thrown
  }
}

/** Limits the cluster to half a core. Without a cgroup, suspends it for three quarters of each period, as that quota does on two cores. */
export async function halfACore({ dir, pid }: Cluster, ms: number): Promise<'cgroup' | 'signals'> {
  const pids = (): number[] => processesOf(dir, [pid]).map((one) => one.pid)
  const group = createCpuGroup(0.5)
  if (group === undefined) {
    for (const endMs = performance.now() + ms; performance.now() < endMs; await runFor(periodMs / 4)) {
      const suspended = pids()
      for (const one of suspended) signal(one, 'SIGSTOP')
      await runFor((3 * periodMs) / 4)
      for (const one of suspended) signal(one, 'SIGCONT')
    }
    return 'signals'
  }
  // The second pass finds the processes that were forked during the first.
  for (let pass = 0; pass < 2; pass++) for (const one of pids()) moveTo(group, one)
  await runFor(ms)
  await until('the cgroup is removed', () => {
    for (const one of readFileSync(join(group, 'cgroup.procs'), 'utf8').match(/\d+/g) ?? []) moveTo(dirname(group), one)
    rmdirSync(group)
    return true
  })
  return 'cgroup'
}

/** Blocks all writes to the data directory. The cluster must have the option `volatileDisk`. */
export async function stalledDisk({ dir }: Cluster, ms: number): Promise<void> {
  const { stdout } = await run('findmnt', ['--noheadings', '--output', 'SOURCE', '--mountpoint', dir])
  assert(stdout.startsWith('/dev/loop'), 'the directory is a file system of its own')
  // One command, so that the disk thaws even if the test dies.
  await run('sh', ['-c', 'sync -f "$0" && fsfreeze -f "$0" && sleep "$1"; fsfreeze -u "$0"', dir, String(ms / 1000)])
}

/** Logs in this many clients at once, each of which runs a query. Returns their errors. */
export async function loginStorm(connectionString: string, count: number): Promise<string[]> {
  const clients = Array.from({ length: count }, () => new Client({ connectionString }).on('error', () => undefined))
  const results = await Promise.allSettled(
    clients.map((client) => client.connect().then(() => client.query('SELECT 1'))),
  )
  await Promise.all(clients.map((client) => client.end()))
  return results.flatMap((result) => (result.status === 'rejected' ? String(result.reason) : []))
}
