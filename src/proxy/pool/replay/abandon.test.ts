import { deepEqual, equal, rejects } from 'node:assert/strict'
import { test } from 'node:test'
import { Client } from 'pg'
import { commandComplete, dataRow } from '../../../wire/pgwire/messages.ts'
import { reportMessage } from '../../../wire/pgwire/report.ts'
import type { EndpointRoutes, RouteEvent } from '../../contract.ts'
import { openPool } from '../../testing/standalone.ts'
import { announcement, fakeCluster, fakePool, password, type FakeSession, type Script } from '../testing/fake-node.ts'

/** Connects a client to node 1. When that node receives `text`, the pool gets `event`, and `script` runs. */
async function leaveDuring(text: string, event: RouteEvent, script: Script = () => undefined) {
  const fakes = await fakeCluster(2)
  const listeners: Parameters<EndpointRoutes['listen']>[0][] = []
  let left = 0
  const pool = await openPool({
    ...fakePool(),
    routes: {
      ...fakes.routes,
      pick: (avoid) => fakes.routes.pick(new Set([...avoid, left])),
      any: (avoid) => fakes.routes.pick(new Set([...avoid, left])),
      listen: (listener) => {
        listeners.push(listener)
        return () => undefined
      },
    },
    settings: {},
    log: { info: () => undefined, warn: () => undefined },
  })
  fakes.node(1).script = (received, session) => {
    if (received !== text) return undefined
    left = 1
    for (const listener of listeners) listener(event)
    return script(received, session)
  }
  const client = new Client({ host: '127.0.0.1', port: pool.port, user: 'app', password, database: 'postgres' })
  await client.connect()
  return {
    fakes,
    client,
    [Symbol.asyncDispose]: async () => {
      await client.end()
      await pool[Symbol.asyncDispose]()
      await fakes[Symbol.asyncDispose]()
    },
  }
}

/** Counts a commit for the session's connection, without sending anything. */
function commit({ node, parameters }: FakeSession): void {
  node.cluster.connections.set(parameters.get('allwrite.connection') ?? '', 1)
}

const silent: RouteEvent = { type: 'silent', node: 1 }

for (const event of [silent, { type: 'down', node: 1 }, { type: 'pinned', node: 2, epoch: 2 }] as const) {
  test(`a write that commits after the pool has begun to leave its node gets its response (${event.type})`, async () => {
    await using run = await leaveDuring('INSERT x', event)
    equal((await run.client.query('INSERT x')).command, 'INSERT')
    await run.client.query('INSERT y')
    deepEqual(run.fakes.cluster.ledger, ['x', 'y'])
    equal(run.fakes.node(2).texts.includes('INSERT y'), true)
  })
}

test('a write that an unresponsive node has not committed runs on another node', async () => {
  await using run = await leaveDuring('INSERT x', silent, () => 'hang')
  equal((await run.client.query('INSERT x')).command, 'INSERT')
  deepEqual(run.fakes.cluster.ledger, ['x'])
})

test('a busy lock holder keeps its backend until its lock is parked, because the node may be running', async () => {
  const events: string[] = []
  const closed = Promise.withResolvers<void>()
  await using run = await leaveDuring('INSERT x', silent, (_, { socket }) => {
    socket.once('close', () => closed.resolve(void events.push('closed')))
    return 'hang'
  })
  const { script } = run.fakes.node(1)
  const locked = [reportMessage({ effect: 'locksChanged' }), reportMessage({ lockChange: { lock: '1:7:f', by: 1 } })]
  run.fakes.node(1).script = (text, session) =>
    text === 'CALL lock()' ? Buffer.concat([...locked, commandComplete('CALL')]) : script(text, session)
  for (const number of [1, 2])
    run.fakes.node(number).ownScript = (text) => void (/park_locks.*1:7:f/.test(text) && events.push('parked'))
  run.client.on('error', () => undefined)
  await run.client.query('BEGIN')
  await run.client.query('CALL lock()')
  await rejects(run.client.query('INSERT x'))
  await closed.promise
  deepEqual(events.slice(0, 2), ['parked', 'closed'])
})

test('if a node announces a response, commits and then hangs, the client gets the announced response', async () => {
  await using run = await leaveDuring('INSERT x', silent, (_text, session) => {
    session.send(announcement(1, [commandComplete('INSERT 0 7')]))
    commit(session)
    return 'hang'
  })
  equal((await run.client.query('INSERT x')).rowCount, 7)
})

test('the pool acknowledges a COMMIT without waiting for the response of an unresponsive node', async () => {
  await using run = await leaveDuring('COMMIT', silent, (_text, session) => {
    commit(session)
    // The client would see this tag if the pool read the response.
    return commandComplete('LATE')
  })
  await run.client.query('BEGIN')
  equal((await run.client.query('COMMIT')).command, 'COMMIT')
})

test('if a node commits and never responds, the client is told that the write has committed', async () => {
  await using run = await leaveDuring('INSERT x', silent, (_text, session) => {
    commit(session)
    return 'hang'
  })
  await rejects(run.client.query('INSERT x'), { code: '08007', detail: 'The transaction is committed.' })
  equal(run.fakes.node(2).texts.includes('INSERT x'), false)
})

test('if a node hangs in the middle of an announced response, no row is sent twice', async () => {
  await using run = await leaveDuring('INSERT x', silent, (_text, session) => {
    const start = [session.description, dataRow(['1'])]
    session.send(announcement(1, [...start, commandComplete('INSERT 0 1')]), ...start)
    commit(session)
    return 'hang'
  })
  await rejects(run.client.query('INSERT x'), { code: '08007', detail: 'The transaction is committed.' })
})

test('a session does not become pinned to a node that the pool is leaving', async () => {
  await using run = await leaveDuring('PIN temporary objects', silent)
  // The fence succeeds only after many round trips, so node 1 responds first.
  let attempts = 0
  run.fakes.node(2).ownScript = (text) => (/close_connections/.test(text) && attempts++ < 20 ? 'conflict' : undefined)
  await run.client.query('PIN temporary objects')
  await run.client.query('INSERT x')
  equal(run.fakes.node(2).texts.includes('INSERT x'), true)
})

test('if the request of a pinned session has not committed, the error names the pin', async () => {
  await using run = await leaveDuring('INSERT x', silent, () => 'die')
  run.client.on('error', () => undefined)
  await run.client.query('PIN temporary objects')
  await rejects(run.client.query('INSERT x'), { code: '57P01', detail: /pinned by: temporary objects/ })
  deepEqual(run.fakes.cluster.ledger, [])
})

test('a pinned session learns that its COMMIT has succeeded before it ends', async () => {
  await using run = await leaveDuring('COMMIT', silent, () => 'die after')
  const ended = new Promise((_, reject) => run.client.on('error', reject))
  for (const text of ['PIN temporary objects', 'BEGIN', 'INSERT x']) await run.client.query(text)
  const [{ command }] = await Promise.all([run.client.query('COMMIT'), rejects(ended, { code: '57P01' })])
  equal(command, 'COMMIT')
  deepEqual(run.fakes.cluster.ledger, ['x'])
})
