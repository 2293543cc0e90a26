/**
 * Runs `allwrite proxy --peers` for a test.
 *
 * @module
 */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { allwriteBin, type Cluster } from './cluster.ts'
import { freePorts } from './ports.ts'
import type { Host } from './test-bed/network-namespaces.ts'
import { until } from './wait.ts'

export interface TestProxy extends AsyncDisposable {
  /** Its working directory and TMPDIR. */
  readonly dir: string
  readonly pid: number | undefined
  readonly output: string
  /** Resolves with the exit code. */
  readonly exited: Promise<unknown>
  /** Returns the cluster's URL with this proxy's address. @param offset 1 for the reader endpoint, and 2 for the pinned one */
  urlFor(cluster: Pick<Cluster, 'url'>, offset?: number): string
  get(path: string): Promise<{ readonly status: number; readonly text: string }>
  /** Waits until the response of `/readiness` matches. By default, that means ready. */
  waitFor(pattern?: RegExp): Promise<void>
  signal(name: NodeJS.Signals): void
}

/** Creates a token, and returns the arguments of the printed command. */
export const createProxyArgs = async (cluster: Cluster, name: string): Promise<string[]> =>
  (await cluster.command(['token', '--proxy', name, '--address', cluster.host?.address ?? '127.0.0.1']))
    .trim()
    .split(' ')
    .slice(2)

/** Does not wait until the proxy is ready. */
export async function startRemoteProxy(args: readonly string[], host?: Host, bin = allwriteBin): Promise<TestProxy> {
  const [address, port] = [host?.address ?? '127.0.0.1', await freePorts(4)]
  const dir = mkdtempSync(join(tmpdir(), 'allwrite-host-'))
  const own = ['--listen', address, '--base-port', String(port)]
  const [program = '', ...words] = [...(host?.enter ?? []), bin, 'proxy', ...args, ...own]
  const child = spawn(program, words, {
    cwd: dir,
    env: { ...process.env, TMPDIR: dir },
    stdio: ['ignore', 'ignore', 'pipe'],
  })
  let output = ''
  child.stderr.on('data', (chunk) => (output += String(chunk)))
  const exited = once(child, 'close').then(([code]): unknown => code)
  const get: TestProxy['get'] = async (path) => {
    const response = await fetch(`http://${address}:${port + 3}${path}`)
    return { status: response.status, text: await response.text() }
  }
  return {
    dir,
    pid: child.pid,
    exited,
    get,
    get output() {
      return output
    },
    urlFor: ({ url }, offset = 0) => Object.assign(new URL(url), { host: `${address}:${port + offset}` }).href,
    async waitFor(pattern = /"ready"/) {
      const matches = async (): Promise<boolean> => pattern.test((await get('/readiness')).text)
      await until('the proxy has that state', matches, { msMax: 60_000 }).catch(() =>
        assert.fail(`the proxy did not report ${pattern}:\n${output}`),
      )
    },
    signal: (name) => void child.kill(name),
    async [Symbol.asyncDispose]() {
      child.kill('SIGKILL')
      await exited
      rmSync(dir, { recursive: true, force: true })
    },
  }
}
