/**
 * Archives the commits of one history, and restores them as a new cluster.
 *
 * @module
 */
import { spawn } from 'node:child_process'
import { chmodSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { allwriteBin, startCluster, type Cluster } from '../cluster.ts'
import { processesOf, signal } from '../processes.ts'
import { run } from '../tools.ts'
import { until } from '../wait.ts'
import { Failure } from './failure.ts'

/** The time allowed for a base backup or a restore, ms. */
const copyMsMax = 180_000

export interface Archive extends AsyncDisposable {
  /**
   * Starts a one-node cluster with the commits up to a journal position. The caller must dispose of it.
   * @throws Failure if the restore fails or hangs
   */
  restore(position: number): Promise<Cluster>
}

const archivedPosition = async ({ url }: Cluster): Promise<number> => {
  const { hostname, port } = new URL(url)
  const metrics = await (await fetch(`http://${hostname}:${Number(port) + 3}/metrics`)).text()
  return Number(/^allwrite_archive_position\S* (\d+)$/m.exec(metrics)?.[1] ?? 0)
}

/** Takes a base backup, and archives all later commits. */
export const startArchive = async (cluster: Cluster): Promise<Archive> => {
  const root = mkdtempSync(join(tmpdir(), 'allwrite-differential-'))
  chmodSync(root, 0o755) // the servers run as another user when we are root
  const [destination, restored] = [join(root, 'archive'), join(root, 'restored')]
  const follower = spawn(allwriteBin, ['backup', '--follow', '--to', destination, '--data', cluster.dir], {
    stdio: ['ignore', 'ignore', 'pipe'],
  })
  const exited = new Promise((resolve) => follower.once('close', resolve))
  let output = ''
  follower.stderr.setEncoding('utf8').on('data', (text: string) => (output += text))
  const dispose = async (): Promise<void> => {
    follower.kill('SIGKILL')
    await exited
    // A restore that was killed leaves its server running.
    for (const { pid } of processesOf(restored)) signal(pid, 'SIGKILL')
    rmSync(root, { recursive: true, force: true, maxRetries: 5 })
  }
  try {
    await until('the journal is being archived', () => output.includes('following') || follower.exitCode !== null, {
      msMax: copyMsMax,
    })
    if (follower.exitCode !== null) throw new Failure('the backup fails', output)
  } catch (error) {
    await dispose()
    throw error
  }
  return {
    async restore(position) {
      await until('the archive is complete', async () => (await archivedPosition(cluster)) >= position, {
        everyMs: 250,
      })
      const args = ['restore', '--from', destination, '--to', restored, '--nodes', '1']
      const { code, stderr } = await run(allwriteBin, args, { msMax: copyMsMax })
      if (code !== 0) throw new Failure(code === null ? 'the restore hangs' : 'the restore fails', stderr)
      return startCluster({ nodes: 1, from: { dir: restored } })
    },
    [Symbol.asyncDispose]: dispose,
  }
}
