/**
 * A simulated agent: the real commit order (order.ts) running on a simulated server. An agent can die at any moment;
 * its server remains, and the next agent takes it over.
 *
 * @module
 */
import { assert } from '../../../../core/errors.ts'
import { incarnation as toIncarnation, nodeId, position as toPosition, type Position } from '../../../../core/ids.ts'
import { keyBytes, type ChunkedChanges } from '../../../../core/writeset.ts'
import { insertMessage, payloadOf, relationBody, relationMessage } from '../../../../wire/pgoutput/testing/fixtures.ts'
import { createBatch } from '../../../apply/batch.ts'
import type { Capture } from '../../../capture/capture.ts'
import type { ChunkSink, Writeset } from '../../../capture/writeset.ts'
import type { Conflict, Outcome, Participant } from '../../../contract.ts'
import type { ApplyTarget } from '../../executor.ts'
import { ddlSchemaKey, packKey, rowSchemaKey } from '../fixtures.ts'
import { createOrder } from '../../order.ts'
import type { SimJournal } from './journal.ts'
import type { SimServer, Transaction } from './server.ts'
import { createWorker, abortBlockers, writesOf, type WorkerOptions } from './worker.ts'
import type { World } from './world.ts'

/** There are few rows, so that transactions conflict often. */
const rowNames = ['a', 'b', 'c', 'd', 'e', 'f', 'g']

/** The simulated duration of one scheduler step, for converting timeouts given in ms. */
const msPerStep = 100

/** The outcome reported to a client. `outcome` is undefined if its agent died first. */
export interface ClientOutcome {
  readonly node: number
  readonly incarnation: number
  readonly xid: bigint
  outcome: Outcome | undefined
}

export interface SimNodeOptions {
  readonly world: World
  readonly journal: SimJournal
  readonly server: SimServer
  readonly number: number
  readonly verdictPath: string
  readonly told: ClientOutcome[]
  readonly onBroken: (error: unknown) => void
  /** Called when a schema change releases its table reservation. */
  readonly onDelay: () => void
}

export interface SimNode {
  readonly applied: Position
  /** The number of clients still running. */
  readonly clients: number
  /** Makes the clients stop after their current transactions. */
  stop(): void
  crash(): void
  heartbeat(): void
  /** Rolls back a random local transaction, as if its backend had been terminated externally. */
  terminateOne(): void
}

const conflict: Conflict = { table: 't', key: undefined, winner: undefined, position: undefined, reason: 'brute_force' }
const table = relationBody('public', 't', 'd', [
  ['row', 25, true],
  ['value', 23, false],
])

const messagesOf = (writes: ReadonlyMap<string, number>): Buffer[] => [
  relationMessage(0, table),
  ...[...writes].map(([row, value]) => insertMessage(0, [row, String(value)])),
]

export const startSimNode = (options: SimNodeOptions): SimNode => {
  const { world, server } = options
  const agent = {}
  const node = nodeId(options.number)
  const incarnation = toIncarnation(options.journal.newestIncarnation(node) + 1)
  const journal = options.journal.connect(agent)
  const ending = new AbortController()
  let stopping = false
  let clients = 0
  let nextPid = 1
  const running = new Map<Transaction, number>()
  /** A timer that counts scheduler steps instead of real time. */
  const after = (ms: number, run: () => void): (() => void) => {
    let wanted = true
    const wait = async (): Promise<void> => {
      for (let steps = Math.ceil(ms / msPerStep); steps > 0 && wanted; steps--) await world.waitForStep(agent)
      if (wanted) run()
    }
    wait().catch(broken)
    return () => {
      wanted = false
    }
  }

  const start = toPosition(server.origin)
  const broken = (error: unknown): void => {
    if (!ending.signal.aborted) options.onBroken(error)
  }
  const workerOptions: WorkerOptions = {
    world,
    agent,
    server,
    start,
    onApplied: (position) => order.workerApplied(position),
    bruteForce: (blocker) => {
      const pid = running.get(blocker)
      if (pid !== undefined) void submissions.abort(pid, conflict)
    },
  }
  const publisher = createWorker(workerOptions)
  const target: ApplyTarget = {
    publisher,
    // Any rule works, provided that it always gives the same answer for a record.
    requiresSqlApply: ({ xid }) => xid % 5n === 0n,
    needsOwnTransaction: ({ xid }) => xid % 7n === 0n,
    async commitPrepared(position, record) {
      if (record.xid % 14n !== 0n) return false
      await target.applyBySql(position, [record])
      return true
    },
    async applyBySql(position, records) {
      const writes = await writesOf(createBatch(position, records, order.readChunks))
      await world.waitForStep(agent)
      // A schema change locks the whole table.
      await abortBlockers(workerOptions, rowNames)
      server.applyRemote('sql', position, writes)
    },
    onSchemaChanging: () => Promise.resolve(),
    onSchemaChange: () => world.waitForStep(agent),
  }
  const order = createOrder({
    mayKeepAlive: () => true,
    node,
    incarnation,
    journal,
    start,
    first: toPosition(1),
    certificationLogPath: options.verdictPath,
    durable: false,
    targetOf: () => target,
    async committed(xid) {
      await world.waitForStep(agent)
      return server.committed(xid)
    },
    onBusy: () => undefined,
    onFatal: broken,
    afterTurn: (run) => after(msPerStep, run),
    signal: ending.signal,
  })

  const transactions = new Map<string, Transaction>()
  const capture = {
    captured: async (nonce: string) => {
      const transaction = transactions.get(nonce) as Transaction
      await new Promise<void>((shown) => server.capture(transaction, shown))
      return { xid: transaction.xid, changes: transaction.changes }
    },
  } as unknown as Capture

  /** Appends the messages as chunks, one message per chunk. */
  const sendChunks = async (messages: readonly Buffer[], chunks: ChunkSink): Promise<ChunkedChanges> => {
    let changes: ChunkedChanges | undefined
    for (const message of messages) changes = await chunks.append(payloadOf([message]))
    assert(changes !== undefined, 'a writeset has messages')
    return changes
  }

  const submissions = order.openSubmissions({
    capture,
    async build(changes, _dependencies, _kind, _submission, openChunks): Promise<Writeset> {
      const transaction = [...running.keys()].find((one) => one.changes === changes) as Transaction
      const messages = messagesOf(transaction.writes)
      const schemaChange = transaction.writes.size === rowNames.length
      const keys = [...transaction.writes.keys()].map((row) => packKey(row))
      keys.push(schemaChange ? ddlSchemaKey : rowSchemaKey)
      assert(
        keys.every((key) => key.length === keyBytes),
        'keys are packed',
      )
      await world.waitForStep(agent)
      const large = !schemaChange && world.random(5) === 0
      const inline = { kind: 'inline', bytes: payloadOf(messages) } as const
      return {
        changes: large ? await sendChunks(messages, openChunks()) : inline,
        keys: Buffer.concat(keys),
        schemaChange,
        empty: false,
      }
    },
    buildUnwritten() {
      throw new Error('simulated transactions do not lock rows without writing')
    },
    describeKey: () => undefined,
    serializable: {
      whileReading: (probe) => probe(),
      finishPrepared: () => Promise.resolve(false),
    },
    // A table reservation delays the append, and the transaction may lose its locks meanwhile.
    delayAppend() {
      if (world.random(8) > 0) return undefined
      options.onDelay()
      return { forOthers: true, done: new Promise((resolve) => after(world.random(10) * msPerStep, resolve)) }
    },
    async stillOpen(_pid, xid) {
      await world.waitForStep(agent)
      return server.open.some((transaction) => transaction.xid === xid)
    },
  })

  const participantOf = (transaction: Transaction, backendPid: number): Participant => ({
    backendPid,
    async commit() {
      await world.waitForStep(agent)
      // COMMIT itself may fail (RULES 2).
      if (world.random(12) === 0) server.rollback(transaction)
      if (transaction.state !== 'open') return false
      server.commit(transaction)
      await world.waitForStep(agent)
      return true
    },
    async abort() {
      await world.waitForStep(agent)
      server.rollback(transaction)
    },
  })

  /** Runs one client transaction, from BEGIN until its outcome is reported. */
  const transact = async (): Promise<void> => {
    await world.waitForStep(agent)
    // An advisory message must have no effect at any position.
    if (world.random(10) === 0) void order.appendAdvisory(new Uint8Array(1))
    const schemaChange = world.random(15) === 0
    const early = order.applied
    const transaction = server.begin()
    const pid = (nextPid += 1)
    const participant = participantOf(transaction, pid)
    const forget = submissions.register(participant)
    running.set(transaction, pid)
    for (const row of rowNames) {
      if (!schemaChange && world.random(4) > 0) continue
      if (transaction.writes.size >= 3 && !schemaChange) break
      await world.waitForStep(agent, () => transaction.state !== 'open' || server.lock(transaction, row))
      if (transaction.state !== 'open') break
      transaction.writes.set(row, server.read(row) + 1)
    }
    const late = order.applied
    await world.waitForStep(agent)
    if (transaction.state === 'open' && transaction.writes.size > 0) {
      const nonce = String(pid)
      transactions.set(nonce, transaction)
      const told: ClientOutcome = { node: options.number, incarnation, xid: transaction.xid, outcome: undefined }
      options.told.push(told)
      told.outcome = await submissions.submit({ nonce, early, late, participant, user: 'client' })
    }
    server.rollback(transaction)
    running.delete(transaction)
    forget()
  }

  const client = async (): Promise<void> => {
    clients += 1
    while (!stopping) await transact()
    clients -= 1
  }

  const showStream = async (): Promise<void> => {
    for (;;) {
      await world.waitForStep(agent, () => server.pendingEvents > 0)
      server.show()
    }
  }

  // This server was never copied from another node.
  const own = (one: number): boolean => one === node
  const fenced = order.startCertifying({ knows: own, holds: own })
  order.execute()
  showStream().catch(broken)
  const serve = async (): Promise<void> => {
    await order.whenApplied(await fenced)
    for (let i = 0; i < 3; i++) client().catch(broken)
  }
  serve().catch(broken)

  return {
    get applied() {
      return order.applied
    },
    get clients() {
      return clients
    },
    stop() {
      stopping = true
    },
    crash() {
      ending.abort()
      world.drop(agent)
      order.close()
    },
    heartbeat: () => order.heartbeat(),
    terminateOne() {
      const victim = server.open[world.random(server.open.length || 1)]
      if (victim !== undefined) server.rollback(victim)
    },
  }
}
