/**
 * Free TCP ports for a test's servers.
 *
 * @module
 */
import { createServer } from 'node:net'
import { randomInt } from 'node:crypto'

/**
 * The default range is below Linux's ephemeral ports (32768 and up), so that no outgoing connection takes a port
 * between the check and its use. Checkouts that run tests concurrently on one machine can each set their own range.
 */
const [lowest = 20_000, highest = 32_000] = (process.env['ALLWRITE_TEST_PORTS'] ?? '')
  .split('-', 2)
  .filter(Boolean)
  .map(Number)

const isFree = (port: number): Promise<boolean> =>
  new Promise((resolve) => {
    const server = createServer()
    server.once('error', () => resolve(false))
    server.listen(port, '127.0.0.1', () => server.close(() => resolve(true)))
  })

/** The ports that this process has reserved, each with the time of its last reservation. */
const reserved = new Map<number, number>()
/** The time that a server may take to listen on its port, in ms. Until then, this process gives the port to no other. */
const startMsMax = 120_000

/**
 * Reserves a port against other test processes until this one exits, by listening on an abstract socket that is named
 * after it. Otherwise they could take the port while its server is starting, or while a test has killed it.
 */
const reserve = (port: number): Promise<boolean> =>
  new Promise((resolve) => {
    const reservedMs = reserved.get(port)
    if (reservedMs !== undefined) {
      const isReusable = performance.now() - reservedMs > startMsMax
      if (isReusable) reserved.set(port, performance.now())
      return resolve(isReusable)
    }
    const server = createServer().unref()
    server.once('error', () => resolve(false))
    server.listen(`\0allwrite-test-port-${port}`, () => {
      reserved.set(port, performance.now())
      resolve(true)
    })
  })

/**
 * Returns the first of `count` consecutive ports that are free, and that no other test process uses.
 *
 * @throws Error after 100 failed attempts
 */
export const freePorts = async (count: number): Promise<number> => {
  for (let attempt = 0; attempt < 100; attempt++) {
    const base = randomInt(lowest, highest - count)
    let free = true
    for (let port = base; free && port < base + count; port++) free = (await reserve(port)) && (await isFree(port))
    if (free) return base
  }
  throw new Error(`no ${count} consecutive free ports between ${lowest} and ${highest}`)
}
