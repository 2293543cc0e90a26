#!/usr/bin/env node
/**
 * Measures the proxy process's CPU time per transaction, alternating between the pool and the unpooled relay.
 *
 *   npm run build && node bench/pool-cpu.mjs [--transactions 20000] [--rounds 5] [--clients 8]
 *
 * Both connect to a scripted node instead of PostgreSQL. It reports as many settings as PostgreSQL does. A transaction
 * is a point read: one Query, or Bind, Describe, Execute and Sync of a prepared statement. The output shows the median
 * CPU time per transaction in µs, and the per-round ratio. CPU time remains comparable on a shared machine. Half of it
 * is kernel time, for two reads and two writes.
 */
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { cpus, loadavg } from 'node:os'
import { fileURLToPath } from 'node:url'
import { parseArgs } from 'node:util'
import { fakeCluster, fakePool, loginAtFakes } from '../dist/proxy/pool/testing/fake-node.js'
import { fixedRoutes } from '../dist/proxy/pool/testing/fixed-routes.js'
import { openPool, startEndpoint } from '../dist/proxy/testing/standalone.js'
import { bindPlain, describe, execute, parse, query, sync } from '../dist/wire/pgwire/messages.js'
import { median } from './median.mjs'

const { values } = parseArgs({
  options: {
    transactions: { type: 'string', default: '20000' },
    rounds: { type: 'string', default: '5' },
    clients: { type: 'string', default: '8' },
    /** Internal: tells a child process whether to run the pool or the relay. */
    serve: { type: 'string' },
    node: { type: 'string' },
  },
})

/**
 * Runs in the measured child process. It reports its port, and answers each message with its CPU time so far, in µs.
 */
const serve = async (what, port) => {
  const place = { host: '127.0.0.1', port: 0, routes: fixedRoutes([{ node: 1, host: '127.0.0.1', port }]) }
  const log = { warn: (fields, message) => process.stderr.write(`${message} ${JSON.stringify(fields)}\n`) }
  const settings = { MaxIdleConnectionsPercent: 100 }
  const served =
    what === 'pool'
      ? await openPool({ ...place, ...fakePool(), settings, log })
      : await startEndpoint({ ...place, tls: () => false })
  process.on('message', () => {
    const { user, system } = process.cpuUsage()
    process.send({ used: user + system })
  })
  process.once('disconnect', () => process.exit(0))
  process.send({ port: served.port })
}

const requests = {
  simple: query('SELECT 1234567890'),
  prepared: Buffer.concat([bindPlain('', 'p'), describe('P', ''), execute(''), sync]),
}
/** The bytes of ReadyForQuery before the status. */
const readyHead = Buffer.from([0x5a, 0, 0, 0, 5])

const login = async (port) => {
  const socket = await loginAtFakes(port)
  socket.resume()
  socket.write(Buffer.concat([parse('p', 'SELECT 1234567890'), sync]))
  await once(socket, 'data')
  return socket
}

/** Starts the process to measure and logs its clients in. */
const start = async (what, nodePort) => {
  const child = fork(fileURLToPath(import.meta.url), ['--serve', what, '--node', String(nodePort)])
  const [{ port }] = await once(child, 'message')
  const sockets = []
  for (let index = 0; index < Number(values.clients); index++) sockets.push(await login(port))
  const used = async () => {
    child.send('used')
    const [answer] = await once(child, 'message')
    return answer.used
  }
  /** Runs transactions and resolves to the CPU time per transaction, in µs. */
  const run = async (request, count) => {
    const before = await used()
    let left = count
    await Promise.all(
      sockets.map(
        (socket) =>
          new Promise((resolve) => {
            const next = (chunk) => {
              if (chunk !== undefined && !chunk.includes(readyHead)) return
              if (left-- > 0) socket.write(request)
              else resolve(socket.off('data', next))
            }
            socket.on('data', next)
            next()
          }),
      ),
    )
    return ((await used()) - before) / count
  }
  return { run, stop: () => child.disconnect(), sockets }
}

const compare = async () => {
  const count = Number(values.transactions)
  const fakes = await fakeCluster(1)
  const { port } = fakes.node(1)
  const pool = await start('pool', port)
  const relay = await start('relay', port)
  const lines = []
  for (const [protocol, request] of Object.entries(requests)) {
    const results = { pool: [], relay: [] }
    for (const one of [pool, relay]) await one.run(request, count / 2)
    for (let round = 0; round < Number(values.rounds); round++) {
      results.relay.push(await relay.run(request, count))
      results.pool.push(await pool.run(request, count))
    }
    const ratios = results.pool.map((used, round) => used / results.relay[round]).toSorted((a, b) => a - b)
    const spread = `${ratios[0].toFixed(2)}–${ratios.at(-1).toFixed(2)}`
    const shown = [median(results.relay).toFixed(1), median(results.pool).toFixed(1)]
    lines.push(`| ${protocol} | ${shown.join(' | ')} | ${median(ratios).toFixed(2)} (${spread}) |`)
  }
  for (const one of [pool, relay]) {
    for (const socket of one.sockets) socket.destroy()
    one.stop()
  }
  await fakes[Symbol.asyncDispose]()
  process.stdout.write(
    [
      `${values.clients} clients, ${values.rounds} alternating rounds of ${count} transactions; ${cpus().length} cores, load ${loadavg()[0].toFixed(1)} at the end. Proxy CPU time per transaction, µs:`,
      '',
      '| protocol | relay | pool | ratio, minimum and maximum |',
      '| --- | --- | --- | --- |',
      ...lines,
      '',
    ].join('\n'),
  )
}

await (values.serve === undefined ? compare() : serve(values.serve, Number(values.node)))
