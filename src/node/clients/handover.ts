/**
 * This node's part in moving the write node of a database (ADR 97).
 *
 * Contract
 * 1. A pool _claims_ a connection before it uses this node as the write node on it. The claim succeeds only while the journal names
 *    this node, and only once the node has applied the commits of its predecessor. It lasts until the connection closes.
 * 2. The node's status lists the databases that have claims. Proxies start no transaction on the next write node until those are
 *    gone, for at most {@link handoverMsMax}. After that, the node ends each remaining connection when its transaction ends.
 * 3. At that time, it also aborts the transactions that have requested row or table locks. Proxies wait for that (ADR 106).
 * 4. The sessions of pinned endpoints make no claims. They are fenced instead, and end with their epoch (57P01).
 *
 * @module
 */
import { EventEmitter, once } from 'node:events'
import type { NodeId } from '../../core/ids.ts'
import { handoverMsMax, type BlockerQuery, type MoveBlocker } from '../../core/write-nodes.ts'
import { timeLimit } from '../../journal/cancel.ts'
import type { Remote } from '../../threads/link.ts'
import { noPins, type Pins } from '../../wire/pgwire/placement.ts'
import type { WriteNodeRegistry } from '../api/write-nodes.ts'
import type { RunningNode } from '../node.ts'
import type { SharedStatus } from '../session/core/shared-status.ts'
import type { NodeLog } from '../status.ts'
import type { Query } from '../util/query.ts'
import type { SessionControl, SessionRequest } from './protocol.ts'

export interface HandoverOptions {
  readonly node: NodeId
  readonly running: Pick<RunningNode, 'nodeApi' | 'inspector' | 'pids'>
  readonly writeNodes: WriteNodeRegistry
  readonly query: Query
  readonly log: NodeLog
  /** Called when the node has stopped being the write node of a database, and when the last session that delays a move ends. */
  readonly onReleased: () => void
}

export interface HandoverMember {
  readonly claimWriteNode: (signal: AbortSignal) => Promise<boolean>
  readonly setPins: (pins: Pins) => void
  readonly hasClaimed: () => boolean
  readonly leave: () => void
}

interface Connection {
  readonly request: SessionRequest
  readonly control: Remote<SessionControl>
  readonly status: SharedStatus
  pins: Pins
  hasClaimed: boolean
  hasSurrendered: boolean
}

interface OpenTransaction {
  readonly seconds: number
  readonly awaitsAdvisoryLock: boolean
}

/** How long a claim waits for the record that makes this node the write node, in ms. A proxy requests both at once. */
const assignmentMsMax = 1_000

const longTransactionsSql = `SELECT pid::text, wait_event, floor(extract(epoch FROM now() - xact_start))::text AS seconds
  FROM pg_stat_get_activity(NULL) WHERE xact_start < now() - interval '1 s'`

/** Returns why a session cannot leave the node now, if it cannot. */
function obstacleOf(
  { pins, request, status }: Connection,
  transaction: OpenTransaction | undefined,
): Pick<MoveBlocker, 'reason' | 'isMovable'> | undefined {
  if (pins.mobility === 'immovable') return { reason: pins.reasons, isMovable: false }
  if (transaction === undefined) {
    const seconds = Math.floor((performance.now() - (status.busySince ?? Infinity)) / 1000)
    return seconds > 1
      ? { reason: `chained transactions or a procedure, for ${seconds} s`, isMovable: true }
      : undefined
  }
  if (!transaction.awaitsAdvisoryLock)
    return { reason: `a transaction that has been open for ${transaction.seconds} s`, isMovable: true }
  // A pool repeats the wait on the next node.
  return request.pooled !== undefined ? undefined : { reason: 'a wait for an advisory lock', isMovable: false }
}

export class WriteNodeHandover {
  readonly #options: HandoverOptions
  readonly #connections = new Set<Connection>()
  readonly #events = new EventEmitter().setMaxListeners(0)
  /** The deadlines of the databases that have moved away, but still have claims. */
  readonly #deadlines = new Map<string, NodeJS.Timeout>()

  constructor(options: HandoverOptions) {
    this.#options = options
    options.writeNodes.onChange(() => this.#assignmentsChanged())
    options.writeNodes.onEpochEnded(() => {
      for (const { control } of this.fenced) control.notify('command', 'end')
    })
  }

  /** The connections of pinned endpoints. */
  get fenced(): Pick<Connection, 'control'>[] {
    return [...this.#connections].filter(({ request }) => request.epoch !== undefined)
  }

  /** The databases that have claims. */
  get claims(): string[] {
    return [
      ...new Set([...this.#connections].flatMap(({ hasClaimed, request }) => (hasClaimed ? request.database : []))),
    ]
  }

  /** Those of the databases in which a claimed connection may hold row or table locks. */
  get locks(): string[] {
    const holders = [...this.#connections].filter(({ hasClaimed, hasSurrendered }) => hasClaimed && !hasSurrendered)
    return [...new Set(holders.map(({ request }) => request.database))]
  }

  enter(request: SessionRequest, control: Remote<SessionControl>, status: SharedStatus): HandoverMember {
    const connection: Connection = { request, control, status, pins: noPins, hasClaimed: false, hasSurrendered: false }
    this.#connections.add(connection)
    return {
      claimWriteNode: (signal) => this.#claim(connection, signal),
      setPins: (pins) => void (connection.pins = pins),
      hasClaimed: () => connection.hasClaimed,
      leave: () => {
        const { database } = request
        this.#connections.delete(connection)
        if (request.epoch !== undefined && this.fenced.length === 0) this.#options.onReleased()
        if (!this.#deadlines.has(database) || this.claims.includes(database)) return
        this.#clearDeadline(database)
        this.#options.onReleased()
      },
    }
  }

  /** Lists the sessions that would delay a move, or that it would end. */
  async blockers({ databases, ends }: BlockerQuery): Promise<MoveBlocker[]> {
    const transactions = await this.#longTransactions()
    const blockers: MoveBlocker[] = []
    for (const connection of this.#connections) {
      const { request, control, hasClaimed } = connection
      const { backendPid, user: role, database } = request
      const transaction = transactions.get(backendPid)
      const isMoved = hasClaimed || transaction?.awaitsAdvisoryLock === true
      if (request.replication || (databases !== undefined && !(isMoved && databases.includes(database)))) continue
      const obstacle = obstacleOf(connection, transaction)
      if (obstacle === undefined) continue
      if (ends && !obstacle.isMovable) control.notify('command', 'leave')
      // The session may just have ended.
      const { address } = await control.call('describe', undefined).catch(() => ({ address: undefined }))
      const client = address === undefined ? 'unknown' : `${address.host}:${address.port}`
      blockers.push({ pid: this.#options.running.pids.clusterPid(backendPid), role, database, client, ...obstacle })
    }
    return blockers
  }

  #isWriteNode(database: string): boolean {
    const { writeNodes, node } = this.#options
    return writeNodes.current.assignments.some((one) => one.database === database && one.node === node)
  }

  async #claim(connection: Connection, signal: AbortSignal): Promise<boolean> {
    const { database } = connection.request
    using limit = timeLimit(signal, assignmentMsMax)
    while (!this.#isWriteNode(database) && !limit.signal.aborted)
      await once(this.#events, 'change', { signal: limit.signal }).catch(() => undefined)
    if (!this.#isWriteNode(database)) return false
    await this.#options.running.nodeApi.catchUp(signal)
    if (!this.#isWriteNode(database)) return false
    connection.hasClaimed = true
    return true
  }

  #assignmentsChanged(): void {
    for (const database of this.claims) {
      if (this.#isWriteNode(database)) this.#clearDeadline(database)
      else if (!this.#deadlines.has(database))
        this.#deadlines.set(database, setTimeout(() => void this.#expire(database), handoverMsMax).unref())
    }
    this.#events.emit('change')
    this.#options.onReleased()
  }

  #clearDeadline(database: string): void {
    clearTimeout(this.#deadlines.get(database))
    this.#deadlines.delete(database)
  }

  async #expire(database: string): Promise<void> {
    const { log, running } = this.#options
    const late = [...this.#connections].filter(({ hasClaimed, request }) => hasClaimed && request.database === database)
    const pids = late.map(({ request }) => running.pids.clusterPid(request.backendPid))
    log.warn({ database, pids }, 'sessions are still on the previous write node, and may conflict with the others')
    for (const { control } of late) control.notify('command', 'leave')
    // A session that does not respond has ended.
    await Promise.allSettled(late.map(({ control }) => control.call('surrenderLocks')))
    for (const connection of late) connection.hasSurrendered = true
    this.#options.onReleased()
    try {
      // A standby worker may wait for its leader's lock indefinitely. Its pool repeats the statement on the write node.
      const transactions = await this.#longTransactions()
      for (const { request, pins, status } of late) {
        const isWaiting = transactions.get(request.backendPid)?.awaitsAdvisoryLock === true
        if (!isWaiting || pins.mobility === 'immovable' || status.isInBlock) continue
        status.isEvicted = true
        status.markClosing()
        await running.inspector.terminate(request.backendPid)
      }
    } catch (error) {
      log.warn({ database, err: error }, 'could not move the sessions that wait for advisory locks')
    }
  }

  async #longTransactions(): Promise<ReadonlyMap<number, OpenTransaction>> {
    const rows = await this.#options.query(longTransactionsSql, [])
    return new Map(
      rows.map((row) => [
        Number(row['pid']),
        { seconds: Number(row['seconds']), awaitsAdvisoryLock: row['wait_event'] === 'advisory' },
      ]),
    )
  }
}
