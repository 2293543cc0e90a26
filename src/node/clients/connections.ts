/**
 * The main thread's list of the sessions and replication connections of all session threads.
 *
 * @module
 */
import { once } from 'node:events'
import type { Position } from '../../core/ids.ts'
import { proxyRole } from '../../login/proxy-token.ts'
import type { Link, Remote } from '../../threads/link.ts'
import type { WriteNodeRegistry } from '../api/write-nodes.ts'
import type { Database } from '../database/database.ts'
import type { EnteredDatabase } from '../database/databases.ts'
import type { SessionClient } from '../feature.ts'
import type { RunningNode } from '../node.ts'
import { SharedStatus } from '../session/core/shared-status.ts'
import { readerRestriction } from '../session/transaction/reader-restriction.ts'
import { serveDatabase, type ServedDatabase } from './database-service.ts'
import type { HandoverMember, WriteNodeHandover } from './handover.ts'
import type { OpenedSession, SessionCommand, SessionControl, SessionRequest } from './protocol.ts'
import { createSessionService, type ConnectionService } from './session-service.ts'

/** The interval between requests to pools to disconnect from a database, in ms. */
const clearEveryMs = 50
/** The least interval between two reports of a shortage of connections, in ms. */
const shortageEveryMs = 500

export class Connections {
  /** While true, every new connection is asked to leave. */
  isDraining = false
  readonly #running: RunningNode
  readonly #handover: WriteNodeHandover
  readonly #writeNodes: WriteNodeRegistry
  readonly #open = new Map<Remote<SessionControl>, SessionRequest>()
  readonly #databases = new WeakMap<Database, Map<Link, ServedDatabase>>()
  #onEmpty: (() => void)[] = []
  #lastId = 0
  #shortageMs = -Infinity

  constructor(running: RunningNode, handover: WriteNodeHandover, writeNodes: WriteNodeRegistry) {
    this.#writeNodes = writeNodes
    this.#handover = handover
    this.#running = running
  }

  get sessions(): readonly SessionRequest[] {
    return [...this.#open.values()].filter(({ replication }) => !replication)
  }

  /** Sends a command to all connections, or to those of one database. */
  command(command: SessionCommand, database?: string): void {
    for (const [control, request] of this.#open)
      if (database === undefined || request.database === database) control.notify('command', command)
  }

  /** Disconnects all clients, or all except pools. */
  drop(which: 'all' | 'direct'): void {
    for (const [control, { pooled }] of this.#open)
      if (which === 'all' || pooled === undefined) control.notify('command', 'drop')
  }

  /** Resolves when no connection is left, or after `withinMs`. */
  whenEmpty(withinMs: number): Promise<void> {
    return new Promise((resolve) => {
      if (this.#open.size === 0) return resolve()
      this.#onEmpty.push(resolve)
      setTimeout(resolve, Math.max(0, withinMs)).unref()
    })
  }

  /** Asks repeatedly, because connections that return to a pool in the meantime also block the command. */
  async clearPools(database: string, until: AbortSignal): Promise<void> {
    const ask = (): void => {
      this.command('blocksDatabaseCommand', database)
      for (const vacate of this.#running.vacaters) vacate(database)
    }
    ask()
    const timer = setInterval(ask, clearEveryMs)
    if (!until.aborted) await once(until, 'abort')
    clearInterval(timer)
  }

  reportShortage(): void {
    if (performance.now() - this.#shortageMs < shortageEveryMs) return
    this.#shortageMs = performance.now()
    this.command('reportShortage')
  }

  open(link: Link, request: SessionRequest): OpenedSession | undefined {
    const { databases, clients } = this.#running
    const { backendPid: pid, pooled, replication, epoch } = request
    const entered = databases.entered(request.database)
    if (entered === undefined) return undefined
    const { nodeApi, connectionRows } = entered.sessions
    const id = ++this.#lastId
    const database = this.#serveDatabase(link, entered)
    const control = link.remote<SessionControl>(id)
    const status = new SharedStatus()
    const fence = epoch === undefined ? undefined : this.#writeNodes.fence(epoch)
    const restriction = request.reader ? readerRestriction : fence
    const member = this.#handover.enter(request, control, status)
    const { afterCommit, ...region } = this.#regionServices(request, member)
    const session = replication
      ? undefined
      : createSessionService({ ...entered, request, control, status, restriction, afterCommit })
    const client: SessionClient = {
      status,
      isPooled: pooled !== undefined,
      describe: () => control.call('describe', session && nodeApi.commitWaitOf(session.participant)),
      cancelWait: (beforeMs) => control.notify('cancelWait', beforeMs),
    }
    clients.set(pid, client)
    const connection: ConnectionService = {
      ...region,
      admitSerializableRead: (early) => entered.sessions.submissions.admitSerializableRead(early),
      claimWriteNode: member.claimWriteNode,
      setPins: member.setPins,
      started: () => {
        if (fence?.refusal()) control.notify('command', 'end')
        if (this.isDraining) control.notify('command', 'leave')
      },
      clientClosed: () => void (clients.get(pid) === client && clients.delete(pid)),
      close: () => {
        connection.clientClosed()
        for (const release of releases) release()
        this.#open.delete(control)
        if (this.#open.size === 0) for (const resolve of this.#onEmpty.splice(0)) resolve()
      },
    }
    const releases = [link.serve(id, { ...session, ...connection }), database.retain(), member.leave]
    if (pooled && !replication) releases.push(connectionRows.keep(pooled))
    this.#open.set(control, request)
    return { session: id, database: database.id, memory: status.memory }
  }

  #regionServices({ database, user, pooled }: SessionRequest, { hasClaimed }: HandoverMember) {
    const { required } = this.#running
    // A pool's own commits do not wait, because it makes them while it is leaving a failed write node.
    let hasClient = pooled === undefined && user !== proxyRole
    // If the assignments cannot be read, the server is gone. The commit is durable nevertheless.
    const requireOnWriteNode = async (position: Position): Promise<void> =>
      required.require(position, await this.#writeNodes.recent(database).catch(() => []))
    return {
      servesUnclaimed: () => void (hasClient = true),
      afterCommit: (position: Position): Promise<void> | undefined => {
        if (hasClaimed()) return undefined
        const done = requireOnWriteNode(position)
        return hasClient ? done : undefined
      },
    }
  }

  #serveDatabase(link: Link, entered: EnteredDatabase): ServedDatabase {
    const byThread = this.#databases.get(entered.database) ?? new Map<Link, ServedDatabase>()
    const served = byThread.get(link) ?? serveDatabase(link, ++this.#lastId, entered)
    this.#databases.set(entered.database, byThread.set(link, served))
    return served
  }
}
