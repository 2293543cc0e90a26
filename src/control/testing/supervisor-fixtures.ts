/**
 * Helpers for the supervisor's tests: a temporary directory with matching options, and stand-ins for the real
 * processes.
 *
 * @module
 */
import { ok } from 'node:assert/strict'
import { once } from 'node:events'
import { chmodSync, existsSync, mkdtempSync, readFileSync } from 'node:fs'
import { createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import type { UpOptions } from '../config/options.ts'
import type { Programs, Supervisor } from '../supervisor/supervisor.ts'

const fixture = fileURLToPath(new URL('process.fixture.js', import.meta.url))
export const programs: Programs = {
  journal: fixture,
  agent: fixture,
  proxy: fixture,
  link: fixture,
  release: '0.0.0',
  build: 'first',
}

/** Returns options for a two-node cluster in a new directory. The caller must delete `root`. */
export const freshOptions = async (): Promise<{ readonly root: string; readonly options: UpOptions }> => {
  const root = mkdtempSync(join(tmpdir(), 'allwrite-test-'))
  chmodSync(root, 0o711)
  const options: UpOptions = {
    dir: join(root, 'data'),
    nodes: 2,
    basePort: await freeBase(18),
    fsync: false,
    pgBin: null,
    etcdBin: null,
    listen: '127.0.0.1',
    listenNodes: false,
    zone: undefined,
    preferZone: undefined,
    journal: undefined,
    journalRetainBytes: undefined,
    journalCapBytes: undefined,
    journalSegmentBytes: undefined,
    backtrackMs: undefined,
    copyRateBytes: 32e6,
    slotWalBytes: 4_000_000_000,
    tlsCert: null,
    tlsKey: null,
    pool: {},
    logLevel: 'info',
    logFormat: 'json',
    endpoints: [],
    readerLag: undefined,
  }
  return { root, options }
}

/** Returns a base port followed by `count` free ports. Another process on this machine could still take one of them. */
async function freeBase(count: number): Promise<number> {
  for (;;) {
    const base = 20_000 + Math.floor(Math.random() * 12_000)
    const taken = await Promise.all(Array.from({ length: count }, (_, index) => isTaken(base + index)))
    if (!taken.includes(true)) return base
  }
}

async function isTaken(port: number): Promise<boolean> {
  const server = createServer().listen(port, '127.0.0.1')
  const result = await Promise.race([
    once(server, 'listening').then(() => false),
    once(server, 'error').then(() => true),
  ]).catch(() => true)
  server.close()
  return result
}

export async function until<T extends object | string | number | bigint | boolean>(
  what: string,
  look: () => T | undefined | false | Promise<T | undefined | false>,
): Promise<T> {
  const deadline = Date.now() + 60_000
  for (;;) {
    const found = await look()
    if (found !== undefined && found !== null && found !== false) return found
    ok(Date.now() < deadline, `timed out waiting for: ${what}`)
    await delay(20)
  }
}

export const agentPid = (supervisor: Supervisor, node: number): number | undefined =>
  supervisor.status().nodes[node - 1]?.agentPid ?? undefined

/** Summarizes the node states, for example `n1 serving, n2 down`. */
export const namesOf = (supervisor: Supervisor): string =>
  supervisor
    .status()
    .nodes.map(({ id, state }) => `${id} ${state}`)
    .join(', ')

/** Summarizes the node states in the view that the proxy last received. */
export const proxySees = (dir: string): string | undefined => {
  const path = join(dir, 'proxy.seen')
  if (!existsSync(path)) return undefined
  const nodes: { id: number; serving: boolean; alive: boolean }[] = JSON.parse(readFileSync(path, 'utf8'))
  return nodes.map(({ id, serving, alive }) => `n${id} ${serving ? 'serving' : alive ? 'alive' : 'dead'}`).join(', ')
}
