/**
 * Adds network latency between the hosts of a test bed (network-namespaces.ts). Containers often lack `tc netem`, so each host
 * redirects its connections to the given ports of the other hosts through a relay process that delays the data.
 * Addresses do not change, and partitions still work.
 *
 * @module
 */
import { execFileSync, spawn } from 'node:child_process'
import { connect, createServer } from 'node:net'
import type { Socket } from 'node:net'
import { createInterface } from 'node:readline'
import { fileURLToPath } from 'node:url'
import type { TestBed, Host } from './network-namespaces.ts'

interface Way {
  /** The relay's port on the loopback address. */
  readonly port: number
  readonly to: { readonly host: string; readonly port: number }
}

const firstPort = 20_000
/** A relay connects to the other host's port plus this offset, so that its own connection is not redirected again. */
const arrivalOffset = 10_000

export interface NetworkLatency extends Disposable {
  /** Changes the latency in each direction, ms. */
  set(oneWayMs: number): void
}

/**
 * @param ports the ports on which the hosts listen for each other
 * @param isDelayed selects the pairs of hosts that have the latency; by default, all do
 */
export const addNetworkLatency = async (
  bed: TestBed,
  oneWayMs: number,
  ports: readonly number[],
  isDelayed: (from: Host, to: Host) => boolean = () => true,
): Promise<NetworkLatency> => {
  const processes = await Promise.all(
    bed.hosts.map(async (host) => {
      const others = bed.hosts.filter((other) => other !== host && isDelayed(host, other))
      const ways = others
        .flatMap(({ address }) => ports.map((port) => ({ host: address, port })))
        .map((to, index): Way => ({ port: firstPort + index, to }))
      const rules = [
        'add table ip delay',
        'add chain ip delay out { type nat hook output priority -100; }',
        'add chain ip delay in { type nat hook prerouting priority -100; }',
        ...ways.map(
          ({ port, to }) => `add rule ip delay out ip daddr ${to.host} tcp dport ${to.port} redirect to :${port}`,
        ),
        ...ports.map((port) => `add rule ip delay in tcp dport ${port + arrivalOffset} redirect to :${port}`),
      ]
      const [nft, ...words] = [...host.enter, 'nft', rules.join('; ')]
      execFileSync(nft, words)
      return hold(host, ways)
    }),
  )
  const set = (ms: number): void => processes.forEach(({ stdin }) => void stdin.write(`${ms}\n`))
  set(oneWayMs)
  return { set, [Symbol.dispose]: () => processes.forEach((process) => process.kill('SIGKILL')) }
}

const hold = async ({ enter }: Host, ways: readonly Way[]) => {
  const [first, ...words] = [...enter, process.execPath, fileURLToPath(import.meta.url), JSON.stringify(ways)]
  const child = spawn(first, words, { stdio: ['pipe', 'pipe', 'inherit'] })
  await new Promise((resolve, reject) => {
    child.stdout.once('data', resolve)
    child.once('exit', () => reject(new Error('the way between the hosts could not be made')))
  })
  return child
}

let delayMs = 0

const passOn = (from: Socket, to: Socket): void => {
  const later = (work: () => void): void => void setTimeout(work, delayMs)
  from.on('data', (chunk: Buffer) => later(() => to.writable && to.write(chunk)))
  from.on('end', () => later(() => to.end()))
  from.on('error', () => undefined)
  from.on('close', () => later(() => to.destroy()))
}

const serve = async (ways: readonly Way[]): Promise<void> => {
  createInterface({ input: process.stdin }).on('line', (line) => (delayMs = Number(line)))
  for (const { port, to } of ways) {
    const server = createServer({ allowHalfOpen: true, noDelay: true }, (near) => {
      const far = connect({ host: to.host, port: to.port + arrivalOffset, noDelay: true, allowHalfOpen: true })
      passOn(near, far)
      passOn(far, near)
    })
    await new Promise<void>((resolve) => server.listen(port, '127.0.0.1', resolve))
  }
  process.stdout.write('ready\n')
}

if (process.argv[1] === fileURLToPath(import.meta.url)) await serve(JSON.parse(process.argv[2] ?? ''))
