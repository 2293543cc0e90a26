/** Simulates three nodes whose sessions randomly read, write and alter a few tables (order/testing/simulation/world.ts). */
// test:full only: too slow for every commit.
import { deepEqual, equal, fail, ok } from 'node:assert/strict'
import { test } from 'node:test'
import { firstDatabase, incarnation, nodeId, position, type NodeId, type Position } from '../../../core/ids.ts'
import { testSeeds } from '../../../core/testing/random.ts'
import type { Entry, WritesetRecord } from '../../../core/writeset.ts'
import { appendId, groupOf, makeRecord } from '../../order/testing/fixtures.ts'
import type { CertifiedEntry } from '../../order/certification-loop.ts'
import { createWorld, type World } from '../../order/testing/simulation/world.ts'
import type { UpcallResponder } from '../../coordination/upcall.ts'
import { applierPid, createSimTables, sqlError, type SimTables, type Use } from './testing/simulated-locks.ts'
import { createTableLocks, type TableLocks } from './table-locks.ts'
import { haveCommonTable, type TableLine } from './messages.ts'
import { upcallSqlState } from '../../catalog/sql/builtins.ts'
import { tableLockUpcall } from './upcall.ts'

const tables = ['1 t', '2 u'] as const
const msPerStep = 20

/** The effect of a record. */
interface Change {
  readonly use: Use
  readonly tables: readonly string[]
  readonly late: number
}

interface Cluster {
  readonly world: World
  readonly journal: CertifiedEntry[]
  readonly changes: Map<WritesetRecord, Change>
  readonly tally: {
    changed: number
    wrote: number
    read: number
    lostReads: number
    lostWrites: number
    deadlocks: number
    lostChanges: number
  }
  append(node: NodeId, change: Change, xid: bigint): Promise<boolean>
  note(node: NodeId, bytes: Uint8Array): Promise<Position>
  errors: unknown[]
}

const createCluster = (world: World): Cluster => {
  const journal: CertifiedEntry[] = []
  const changes = new Map<WritesetRecord, Change>()
  const store = (entry: Entry, committed: readonly number[]): Position => {
    const at = position(journal.length + 1)
    journal.push({ position: at, entry, committed, own: undefined, byteLength: 1 })
    return at
  }
  const wire = {}
  /** Keeps each agent's appends in the order in which they were sent. */
  const last = new Map<NodeId, Promise<void>>()
  const sent = (node: NodeId): Promise<void> => {
    const before = last.get(node) ?? Promise.resolve()
    const done = before.then(() => world.waitForStep(wire))
    last.set(node, done)
    return done
  }
  return {
    world,
    journal,
    changes,
    errors: [],
    tally: { changed: 0, wrote: 0, read: 0, lostReads: 0, lostWrites: 0, deadlocks: 0, lostChanges: 0 },
    async append(node, change, xid) {
      await sent(node)
      const record = makeRecord({ xid: Number(xid), schemaChange: change.use === 'change' })
      // As in certification, DDL aborts if it has not seen an earlier record on its tables, and a write aborts if it
      // has not seen earlier DDL.
      const lost = journal.some(({ position: at, entry, committed }) => {
        const other = entry.kind === 'group' && committed.length > 0 ? changes.get(entry.records[0]!) : undefined
        if (other === undefined || at <= change.late || !haveCommonTable(other.tables, change.tables)) return false
        return other.use === 'change' || change.use === 'change'
      })
      changes.set(record, change)
      store(groupOf(appendId(node, 1, journal.length), [record]), lost ? [] : [0])
      return !lost
    },
    async note(node, bytes) {
      await sent(node)
      return store({ kind: 'note', ...appendId(node, 1, journal.length), bytes }, [])
    },
  }
}

interface Node {
  readonly locks: TableLocks
  readonly server: SimTables
  readonly applied: () => number
  whenApplied(at: number): Promise<void>
  /** The sessions by PID. An aborted session notices the abort at its next wait. */
  readonly sessions: Map<number, { aborted: boolean; readonly use: Use; submitted: boolean }>
  stop(): void
}

const startNode = (cluster: Cluster, node: NodeId): Node => {
  const { world, journal, tally } = cluster
  const agent = {}
  const server = createSimTables()
  const sessions: Node['sessions'] = new Map()
  let applied = 0
  let keepers = 1000
  const onError = (error: unknown): void => void cluster.errors.push(error)
  const whenApplied = async (at: number): Promise<void> => {
    if (applied < at) await world.waitForStep(agent, () => applied >= at)
  }
  const abort = (pid: number): void => {
    const session = sessions.get(pid)
    if (session === undefined || session.aborted) return
    session.aborted = true
    server.cancel(pid)
    server.release(pid)
  }
  const locks = createTableLocks({
    node,
    incarnation: incarnation(1),
    database: firstDatabase,
    isAwaitedBy: () => true,
    others: () => [1, 2, 3].filter((other) => other !== node).map(nodeId),
    now: () => 0,
    after(ms, run) {
      let wanted = true
      const wait = async (): Promise<void> => {
        for (let steps = Math.ceil(ms / msPerStep); steps > 0 && wanted; steps--) await world.waitForStep(agent)
        if (wanted) run()
      }
      wait().catch(onError)
      return () => (wanted = false)
    },
    acquireHelper: () => {
      const pid = (keepers += 1)
      let last: Promise<unknown> = Promise.resolve()
      /** A connection runs one operation at a time. */
      const serially = <T>(work: () => Promise<T>): Promise<T> => {
        const done = last.then(() => world.waitForStep(agent)).then(work)
        last = done.catch(() => undefined)
        return done
      }
      const release = (): Promise<void> => serially(() => Promise.resolve(server.release(pid)))
      return Promise.resolve({
        pid,
        lock: (lines: readonly TableLine[]) =>
          serially(async () => {
            try {
              for (const line of lines) await server.lock(pid, line, 'change')
            } catch (error) {
              server.release(pid)
              throw error
            }
          }),
        async cancel() {
          await world.waitForStep(agent)
          server.cancel(pid)
        },
        rollback: release,
        apply: release,
      })
    },
    releaseHelper: () => undefined,
    whenApplied,
    listening: () => true,
    appendAdvisory: (bytes) => cluster.note(node, bytes),
    blockersOf: async (pid) => {
      await world.waitForStep(agent)
      const all = new Set([pid])
      for (const one of all) for (const blocker of server.blockersOf(one)) all.add(blocker)
      all.delete(pid)
      return [...all]
    },
    isHeldBack: () => false,
    stillLocks: () => Promise.resolve(true),
    abort,
    openUpcall: () => current!,
    onError,
  })

  const applyPlain = async (change: Change): Promise<void> => {
    const pid = applierPid
    for (const table of change.tables) {
      let done = false
      void server.lock(pid, table, change.use).then(() => (done = true))
      while (!done) {
        for (const blocker of server.blockersOf(pid)) {
          const free = locks.remoteLocks.preempt(blocker)
          if (free !== undefined) await free
          else if (sessions.get(blocker)?.submitted !== true) {
            const use = sessions.get(blocker)?.use
            if (sessions.get(blocker)?.aborted === false && use === 'read') tally.lostReads += 1
            abort(blocker)
          }
        }
        await world.waitForStep(agent)
      }
    }
    server.release(pid)
  }

  let read = 0
  const judge = async (): Promise<void> => {
    for (;;) {
      await world.waitForStep(agent, () => journal.length > read)
      locks.handleEntry(journal[read]!)
      read += 1
    }
  }
  const execute = async (): Promise<void> => {
    for (;;) {
      await world.waitForStep(agent, () => read > applied)
      const { entry, committed, position: at } = journal[applied]!
      const record = entry.kind === 'group' && committed.length > 0 ? entry.records[0] : undefined
      if (record !== undefined && entry.node !== node) {
        const guarded = locks.remoteLocks.apply(at, [record])
        if (guarded !== undefined) await guarded.done
        else await applyPlain(cluster.changes.get(record)!)
      } else if (record !== undefined) {
        // The local session commits.
        server.release(Number(record.xid))
      }
      applied += 1
    }
  }
  judge().catch(onError)
  execute().catch(onError)
  return { locks, server, applied: () => applied, whenApplied, sessions, stop: () => world.drop(agent) }
}

/** The value that `openUpcall` returns next. */
let current: UpcallResponder | undefined

/** Runs a session's transaction, and retries it until it commits or ends in a deadlock. */
const transact = async (cluster: Cluster, node: Node, id: NodeId, use: Use, nextPid: () => number): Promise<void> => {
  const { world, tally } = cluster
  const owner = {}
  const pid = nextPid()
  const wanted = world.random(3) === 0 ? [...tables] : [tables[world.random(2)]!]
  if (world.random(2) === 0) wanted.reverse()
  for (;;) {
    const session = { aborted: false, use, submitted: false }
    node.sessions.set(pid, session)
    try {
      for (const table of wanted) {
        await world.waitForStep(owner)
        if (session.aborted) throw sqlError('40001')
        await node.server.lock(pid, table, use)
        if (session.aborted) throw sqlError('40001')
        if (use !== 'change') continue
        let answer: boolean | undefined
        current = {
          deferResponse: () => undefined,
          raise: () => Promise.resolve(),
          answer: (granted) => (answer ??= granted),
          release: () => (answer ??= false),
        }
        const where = 'PL/pgSQL function allwrite.ask_agent(text) line 8 at RAISE'
        const message = `ask 1 2 ${tableLockUpcall} ${pid}\n${wanted.slice(0, wanted.indexOf(table) + 1).join('\n')}`
        ok(node.locks.handleNotice(pid, { sqlState: upcallSqlState, message, where, severity: 'NOTICE' }))
        await world.waitForStep(owner, () => answer !== undefined || session.aborted)
        node.locks.idle(pid)
        if (session.aborted) throw sqlError('40001')
        if (answer === false) throw sqlError('40P01')
      }
      for (let steps = world.random(30); steps > 0; steps--) await world.waitForStep(owner)
      if (session.aborted) throw sqlError('40001')
      if (use === 'read') tally.read += 1
      else {
        session.submitted = true
        const late = node.applied()
        if (!(await cluster.append(id, { use, tables: wanted, late }, BigInt(pid)))) throw sqlError('40001')
        if (use === 'write') tally.wrote += 1
        else tally.changed += 1
        const at = cluster.journal.length
        await node.whenApplied(at)
      }
      node.server.release(pid)
      break
    } catch (error) {
      node.server.release(pid)
      const { code } = error as { code?: string }
      if (code === '40P01') {
        tally.deadlocks += 1
        break
      }
      if (code !== '40001' && code !== '57014') throw error
      if (use === 'read') break
      if (use === 'write') tally.lostWrites += 1
      else tally.lostChanges += 1
      await node.locks.settled(pid, new AbortController().signal)
    }
  }
  node.sessions.delete(pid)
  node.locks.requestEnded(pid, false)
}

const run = async (seed: number): Promise<Cluster['tally']> => {
  const world = createWorld(seed)
  const cluster = createCluster(world)
  const nodes = [1, 2, 3].map((number) => startNode(cluster, nodeId(number)))
  let pids = 10
  let clients = 0
  for (const [index, node] of nodes.entries()) {
    for (const use of ['change', 'change', 'read', 'read', 'write'] as const) {
      const client = async (): Promise<void> => {
        clients += 1
        for (let i = 0; i < 3; i++) await transact(cluster, node, nodeId(index + 1), use, () => (pids += 1))
        clients -= 1
      }
      client().catch((error: unknown) => cluster.errors.push(error))
    }
  }
  let steps = 0
  while (clients > 0 && cluster.errors.length === 0 && steps++ < 60_000) await world.step()
  deepEqual(cluster.errors, [])
  equal(clients, 0, 'every transaction finishes')
  // Let the last messages about remote locks arrive.
  for (let i = 0; i < 3_000; i++) await world.step()
  for (const node of nodes) {
    equal(node.applied(), cluster.journal.length, 'everything is applied')
    deepEqual(node.server.holders, [], 'no lock is left')
  }
  return cluster.tally
}

test('DDL on several nodes waits for other DDL and for readers, and every transaction finishes', async () => {
  const sum = { changed: 0, wrote: 0, read: 0, lostReads: 0, lostWrites: 0, deadlocks: 0, lostChanges: 0 }
  for (const seed of testSeeds(40)) {
    try {
      const tally = await run(seed)
      for (const key of Object.keys(sum) as (keyof typeof sum)[]) sum[key] += tally[key]
    } catch (error) {
      fail(`ALLWRITE_TEST_SEED=${seed}: ${(error as Error).stack ?? String(error)}`)
    }
  }
  for (const kind of ['changed', 'wrote', 'read', 'deadlocks', 'lostChanges'] as const)
    ok(sum[kind] > 0, `none was ${kind}`)
  // A reader is aborted only if a replicated write preempts a remote lock just as the DDL commits.
  ok(sum.lostReads * 50 < sum.read, `too many readers were aborted: ${JSON.stringify(sum)}`)
})
