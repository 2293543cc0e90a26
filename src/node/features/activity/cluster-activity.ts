/**
 * Collects the sessions and locks of all nodes when a client reads a monitoring view, and delivers signals to sessions on any node (ADR 69).
 *
 * Contract
 * 1. Every snapshot in a result was taken after the client's request.
 * 2. If another node does not respond in time, the result names it and has only its last known rows (last-known.ts).
 * 3. Nothing is written, and this module runs nothing between requests.
 * 4. Unless the request names all regions, a region that this node does not wait for (core/topology.ts) has only its last known rows.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import pg from 'pg'
import { lockLeaseMs } from '../../../core/write-nodes.ts'
import type { NodeServices, ProcessIds, Query } from '../../feature-api.ts'
import { mayBeMoving, readLastKnown, readMoving, type Database } from './last-known.ts'
import type { Snapshots } from './merge.ts'
import { localizeLocks, nameObjects, type ObjectNames } from './object-ids.ts'
import { createSharedRuns } from '../../../core/shared-runs.ts'
import { readSnapshot, type Detail, type Snapshot } from './snapshot.ts'

/** How often a signal looks for a session that is between two backends, in ms. */
const movingPollMs = 25

export interface SignalRequest {
  readonly pid: number
  /** `probe` only checks that the session exists. */
  readonly signal: 'cancel' | 'terminate' | 'probe'
  /** The role whose privileges apply. */
  readonly sender: string
}

export interface SignalResult {
  /** Null if no node has the session. */
  readonly sent: boolean | null
  /** The node that has the session. */
  readonly node?: number
  /** PostgreSQL's error, if it rejected the signal. */
  readonly error?: Pick<pg.DatabaseError, 'code' | 'message' | 'detail'>
}

/** A result, and the nodes that did not contribute to it. */
type Gathered<Result> = Result & { readonly missing: readonly number[] }

export interface ClusterActivity {
  readonly pids: ProcessIds
  /** The backends that are waiting for a result. The caller maintains this set. */
  readonly readers: Set<number>
  /** Makes a database available for name lookups, until the returned function is called. */
  addDatabase(database: Database): () => void
  readLocal(): Promise<Snapshots>
  read(
    detail: Detail,
    database: Database,
    regions?: 'all regions',
  ): Promise<Gathered<{ readonly snapshots: Snapshots }>>
  /** Waits for a session of the database that is moving. */
  signal(request: SignalRequest, database: Database): Promise<Gathered<SignalResult>>
  /** Passes a backend's request to the feature that handles local peer requests of this type. */
  forward(type: string, body: unknown): Promise<unknown>
}

interface SnapshotRequest {
  readonly detail: Detail
  /** The database whose locked objects must be named. */
  readonly datid?: string
}
type NamedSnapshot = Snapshot & { readonly names: ObjectNames }

export const createClusterActivity = (services: NodeServices, query: Query): ClusterActivity => {
  const { node, peers, pids, clients } = services
  const readers = new Set<number>()
  const databases = new Set<Database>()
  const localRuns = createSharedRuns<Snapshot>()
  const remoteRuns = createSharedRuns<NamedSnapshot>()
  /** The latest PIDs of each other node. A script that signals many sessions then sends one request for each. */
  const knownPids = new Map<number, ReadonlySet<number>>()

  const readHere = (detail: Detail): Promise<Snapshot> =>
    localRuns(detail, () => readSnapshot({ ...services, query, readers }, detail))

  const sendSignal = async (local: number, { signal, sender }: SignalRequest): Promise<SignalResult> => {
    try {
      const [row] = await query('SELECT allwrite.signal_session($1, $2, $3) AS sent', [local, signal, sender])
      return { sent: row?.['sent'] == null ? null : row['sent'] === 't' }
    } catch (error) {
      if (!(error instanceof pg.DatabaseError) || error.severity !== 'ERROR') throw error
      return { sent: false, error: { code: error.code, message: error.message, detail: error.detail } }
    }
  }

  const signalHere = async (request: SignalRequest): Promise<SignalResult> => {
    const local = pids.localPid(request.pid)
    if (local === undefined) return { sent: null }
    const client = clients.get(local)
    if (request.signal === 'cancel') {
      const sentMs = Date.now()
      const result = await sendSignal(local, request)
      // An idle backend ignores the signal.
      if (result.sent === true) client?.cancelWait(sentMs)
      return result
    }
    const status = client?.status
    if (request.signal !== 'terminate' || status?.isTerminated !== false) return sendSignal(local, request)
    // The session may end before the server has responded, so it is marked first.
    status.isTerminated = true
    const result = await sendSignal(local, request)
    status.isTerminated = result.sent === true
    return result
  }

  peers.handle('signal', (body) => signalHere(body as SignalRequest))
  peers.handle('snapshot', async (body): Promise<NamedSnapshot> => {
    const { detail, datid } = body as SnapshotRequest
    const snapshot = await readHere(detail)
    // A database that has had no client on this node has no client's locks either.
    const database = [...databases].find(({ oid }) => oid === datid)
    return { ...snapshot, names: database ? await nameObjects(database.query, database.oid, snapshot.locks) : {} }
  })

  const readOther = async (other: number, detail: Detail, database: Database): Promise<Snapshot | undefined> => {
    const request: SnapshotRequest = detail === 'locks' ? { detail, datid: database.oid } : { detail }
    const send = () => peers.send(other, 'snapshot', request) as Promise<NamedSnapshot>
    const snapshot = await remoteRuns(JSON.stringify([other, request]), send).catch(() => undefined)
    if (snapshot === undefined) return undefined
    knownPids.set(other, new Set(snapshot.processes.map(({ pid }) => pid)))
    return { ...snapshot, locks: await localizeLocks(database.query, database.oid, snapshot.locks, snapshot.names) }
  }

  /** Resolves as soon as one of the nodes has found the session. */
  const signalOn = (nodes: readonly number[], request: SignalRequest): Promise<Gathered<SignalResult>> =>
    new Promise((resolve) => {
      const missing: number[] = []
      const sending = nodes.map(async (target) => {
        try {
          const result = await (target === node
            ? signalHere(request)
            : (peers.send(target, 'signal', request) as Promise<SignalResult>))
          if (result.sent !== null) resolve({ ...result, node: target, missing: [] })
        } catch {
          missing.push(target)
        }
      })
      void Promise.all(sending).then(() => resolve({ sent: null, missing }))
    })

  const signalAnywhere = async (request: SignalRequest): Promise<Gathered<SignalResult>> => {
    const all = [node, ...services.topology().others]
    const likely = clients.has(pids.localPid(request.pid) ?? 0)
      ? [node]
      : all.filter((other) => knownPids.get(other)?.has(request.pid))
    const first = await signalOn(likely, request)
    if (first.sent !== null) return first
    // The session may have left a node that does not respond.
    const second = await signalOn(
      all.filter((other) => !likely.includes(other)),
      request,
    )
    return second.sent === null ? { ...second, missing: [...first.missing, ...second.missing] } : second
  }

  return {
    pids,
    readers,
    forward: (type, body) => peers.call(type, body),
    addDatabase(database) {
      databases.add(database)
      return () => void databases.delete(database)
    },
    readLocal: async () => [await readHere('sessions')],
    async read(detail, database, regions) {
      const { others, awaits } = services.topology()
      const isAsked = (other: number): boolean => regions !== undefined || awaits(other)
      for (const known of knownPids.keys()) if (!others.some((other) => other === known)) knownPids.delete(known)
      const [local, remote] = await Promise.all([
        readHere(detail),
        Promise.all(others.map(async (other) => (isAsked(other) ? readOther(other, detail, database) : undefined))),
      ])
      const complete = await Promise.all(
        others.map(async (other, index) => remote[index] ?? readLastKnown(database, other)),
      )
      const missing = others.filter((other, index) => isAsked(other) && remote[index] === undefined)
      const moving = await readMoving(database, [local, ...complete], detail === 'locks')
      const [processes, locks] = [
        [...local.processes, ...moving.processes],
        [...local.locks, ...moving.locks],
      ]
      return { snapshots: [{ ...local, processes, locks }, ...complete], missing }
    },
    async signal(request, database) {
      const untilMs = services.now() + lockLeaseMs
      for (;;) {
        const result = await signalAnywhere(request)
        if (result.sent !== null || services.now() > untilMs || !(await mayBeMoving(database, request.pid)))
          return result
        await delay(movingPollMs)
      }
    },
  }
}
