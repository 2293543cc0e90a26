/**
 * Write forwarding for autocommit statements on contended tables (ADR 60). Two statements that change the same row on
 * different nodes conflict. On one node, the second waits briefly, or both run in one batch. A statement that writes a
 * table with many conflicts therefore runs on that table's affinity node, transparently to its client.
 *
 * Contract
 * 1. Only statements that are eligible for batching (session/batching) are forwarded, because they leave no state in
 *    their session. The affinity node either batches the statement or rejects it.
 * 2. If forwarding fails, the statement runs locally, once it is certain that it had no effect. An unresponsive
 *    affinity node delays one statement by at most {@link timeoutMsMax}, and is then avoided for a while.
 * 3. The client sees its own change immediately, because its next read waits until the change is applied.
 * 4. Affinity nodes are in the primary region. In a secondary region, the client gets its response only when this node has
 *    the commit, so that the commit survives a failover to that region.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../../core/errors.ts'
import type { NodeAddress } from '../../../login/node-login.ts'
import { committedResponseMsMax, responseLostError } from '../../../login/outcome.ts'
import type { Remote } from '../../../threads/link.ts'
import { SharedNumbers } from '../../../threads/shared-numbers.ts'
import { backendRules, FrameScanner } from '../../../wire/pgwire/frames.ts'
import {
  errorFrame,
  noQuorumError,
  type BatchedStatement,
  type NodeApi,
  type SessionHandle,
  type Settings,
  type WriteForwarding,
} from '../../feature-api.ts'
import { affinityNumbers, type Affinity } from './affinity.ts'
import { relayResponseTo, ForwardingConnection, type ForwardingResult } from './forwarding-connection.ts'
import { ForwardingPool } from './forwarding-pool.ts'

/** The timeout for a forwarded statement is this multiple of the mean duration, within the following bounds in ms. */
const timeoutRuns = 10
const timeoutMsMin = 500
const timeoutMsMax = 1_000
/** The initial and maximum backoff for an affinity node that did not respond, in ms. */
const awayMsMin = 500
const awayMsMax = 10_000
/** The idle timeout of forwarding connections, in ms. */
const idleMs = 30_000
/** The interval at which a waiting statement checks whether its region is cut off, in ms. */
const cutOffPollMs = 250

export interface WriteForwarderOptions {
  readonly database: string
  readonly affinity: Remote<Affinity>
  readonly vouchKey: () => Buffer
  readonly nodeApi: Pick<NodeApi, 'applied' | 'whenApplied' | 'isSecondary' | 'isCutOff'>
  readonly now: () => number
}

export class WriteForwarder implements WriteForwarding {
  readonly #options: WriteForwarderOptions
  readonly #shared: SharedNumbers<'hotUntilMs'>
  readonly #pools = new Map<string, ForwardingPool>()
  /**
   * Backoff state by node or by connection pool. The target is avoided until `untilMs`, and the next backoff is twice
   * as long.
   */
  readonly #away = new Map<string, { readonly untilMs: number; readonly forMs: number }>()
  /** The IDs of closed connections whose rows still have to be deleted. */
  #over: string[] = []
  #tidying: NodeJS.Timeout | undefined
  /** The mean duration of a forwarded statement in ms, as a moving average over about eight statements. */
  #meanMs = timeoutMsMax

  constructor(options: WriteForwarderOptions) {
    this.#options = options
    this.#shared = new SharedNumbers(affinityNumbers, options.affinity.callSync('memory'))
  }

  affinityNodeOf(member: BatchedStatement): NodeAddress | undefined {
    const { core } = member
    // The pool routes its clients to the affinity node itself, and counts their transactions under its own IDs.
    if (core.pooled !== undefined || core.options.keys === undefined) return undefined
    // The other node would commit before this one could compare the columns.
    if (member.checksColumns) return undefined
    const { affinity, nodeApi, now } = this.#options
    // Without a hot table, the statement is only counted.
    if (now() >= this.#shared.get('hotUntilMs')) {
      affinity.notify('place', tablesOf(member))
      return undefined
    }
    const address = affinity.callSync('place', tablesOf(member))
    return address === undefined || this.#isAway(String(address.node)) || nodeApi.isCutOff ? undefined : address
  }

  async run(
    member: BatchedStatement,
    affinityNode: NodeAddress,
    settings: Settings,
  ): ReturnType<WriteForwarding['run']> {
    const { core } = member
    const { keys } = core.options
    const key = `${affinityNode.node} ${settings.fingerprint} ${settings.context}`
    if (keys === undefined || this.#isAway(key)) return undefined
    const pool = this.#pools.get(key) ?? (await this.#open(key, affinityNode, core, settings))
    const connection = await pool.acquire(keys, timeoutMsMax)
    if (connection === undefined) {
      this.#avoid(key)
      return undefined
    }
    pool.usedMs = this.#options.now()
    const before = connection.counted
    const sentMs = this.#options.now()
    const running = connection.run(member, this.#options.nodeApi.applied())
    const result = await waitFor(running, core, this.#timeoutMs)
    if (result === 'answered' || result === 'refused') {
      this.#meanMs += (this.#options.now() - sentMs - this.#meanMs) / 8
      this.#away.delete(String(affinityNode.node))
      this.#options.affinity.notify('recordForwarded', tablesOf(member), result === 'answered')
      const { position } = connection
      pool.release(connection)
      if (result === 'refused') return undefined
      const { nodeApi } = this.#options
      if (position === undefined || !nodeApi.isSecondary) return { shared: 'answered', position }
      const applied = await this.#unlessCutOff(nodeApi.whenApplied(position))
      return applied === 'cut off' ? failAsUnknown(member) : { shared: 'answered', position }
    }
    const isCancelled = result === 'cancelled'
    if (!isCancelled) this.#leave(affinityNode.node)
    const hasHappened = await this.#unlessCutOff(this.#resolveOutcome(member, connection, before, running))
    if (hasHappened === 'cut off') connection.close()
    pool.release(connection)
    if (hasHappened === 'cut off') return failAsUnknown(member)
    if (hasHappened) return { shared: 'answered', position: connection.position }
    return isCancelled ? { shared: 'cancelled' } : undefined
  }

  /** Waits for work that needs the journal, unless this node's region is cut off first. */
  #unlessCutOff<Result>(work: Promise<Result>): Promise<Result | 'cut off'> {
    let timer: NodeJS.Timeout
    return new Promise<Result | 'cut off'>((resolve, reject) => {
      timer = setInterval(() => this.#options.nodeApi.isCutOff && resolve('cut off'), cutOffPollMs).unref()
      work.then(resolve, reject)
    }).finally(() => clearInterval(timer))
  }

  get #timeoutMs(): number {
    return Math.min(timeoutMsMax, Math.max(timeoutMsMin, timeoutRuns * this.#meanMs))
  }

  close(): void {
    clearTimeout(this.#tidying)
    for (const pool of this.#pools.values()) pool.drain()
  }

  #isAway(where: string): boolean {
    return (this.#away.get(where)?.untilMs ?? 0) > this.#options.now()
  }

  #avoid(where: string): void {
    const forMs = Math.min(awayMsMax, 2 * (this.#away.get(where)?.forMs ?? awayMsMin / 2))
    this.#away.set(where, { untilMs: this.#options.now() + forMs, forMs })
  }

  #leave(node: number): void {
    this.#avoid(String(node))
    for (const [key, pool] of this.#pools) if (key.startsWith(`${node} `)) pool.drain()
  }

  /**
   * Resolves the outcome of a forwarded statement and prevents it from committing later. Returns true if the member has
   * been given a response, and false if the statement certainly did not commit.
   * @param before the connection's count of committed transactions when the statement was sent
   */
  async #resolveOutcome(
    member: BatchedStatement,
    connection: ForwardingConnection,
    before: number,
    running: Promise<ForwardingResult>,
  ): Promise<boolean> {
    let result: ForwardingResult | undefined
    void running.then((visited) => (result = visited))
    const counted = await this.#options.affinity.call('closeConnection', connection.id)
    const committed = counted ?? 0
    // A node that was merely slow responds soon. A node that hangs announced the response before it committed.
    if (committed > before) await Promise.race([running, delay(committedResponseMsMax, undefined, { ref: false })])
    connection.close()
    if (result === 'answered') return true
    if (counted === before) return false
    const answer = connection.announced(committed)
    member.begin()
    // The row has expired (database/connection-rows.ts): running the statement again could commit it twice.
    if (counted === undefined) member.fail(errorFrame(unknownOutcomeError()))
    else if (answer === undefined) member.fail(errorFrame(responseLostError()))
    else new FrameScanner(backendRules, relayResponseTo(member)).push(answer)
    return true
  }

  async #open(
    key: string,
    address: NodeAddress,
    session: SessionHandle,
    { fingerprint: message, context }: Settings,
  ): Promise<ForwardingPool> {
    const { database, vouchKey } = this.#options
    const { user = '' } = session.options
    // The session's backend is idle while the statement is forwarded.
    const { value } = await session.call('settings_set', [])
    const settings: Readonly<Record<string, string>> = JSON.parse(value ?? '{}')
    // Another session may have created the pool in the meantime.
    const known = this.#pools.get(key)
    if (known !== undefined) return known
    const pool = new ForwardingPool(
      (keys) =>
        ForwardingConnection.open({ address, vouchKey }, { user, database, keys, settings }, `${message} ${context}`),
      ({ id }) => this.#over.push(id),
    )
    this.#pools.set(key, pool)
    this.#tidying ??= setTimeout(() => void this.#tidy(), idleMs).unref()
    return pool
  }

  async #tidy(): Promise<void> {
    this.#tidying = undefined
    const since = this.#options.now() - idleMs
    for (const [key, pool] of this.#pools)
      if (pool.usedMs < since && pool.idle) {
        pool.drain()
        this.#pools.delete(key)
      }
    for (const [where, { untilMs }] of this.#away) if (untilMs < since) this.#away.delete(where)
    const over = this.#over.splice(0)
    if (this.#pools.size > 0) this.#tidying = setTimeout(() => void this.#tidy(), idleMs).unref()
    if (over.length === 0) return
    // Ignore a failure: leftover rows only waste a few bytes.
    await this.#options.affinity.call('forgetConnections', over).catch(() => undefined)
  }
}

const tablesOf = ({ statement }: BatchedStatement): string[] => statement.sharedTargets?.map(({ name }) => name) ?? []

const failAsUnknown = (member: BatchedStatement): { readonly shared: 'answered'; readonly position: undefined } => {
  member.begin()
  member.fail(errorFrame(noQuorumError()))
  return { shared: 'answered', position: undefined }
}

const unknownOutcomeError = (): AllwriteError =>
  new AllwriteError('unavailable', 'the outcome of the transaction is not known', {
    sqlState: '08007',
    detail: 'The statement was forwarded to another node, and the record of that connection has expired.',
    hint: 'Check whether the transaction committed before you retry it.',
  })

/** Waits for a forwarded statement for at most `ms`, or until the client cancels it. */
const waitFor = (
  running: Promise<ForwardingResult>,
  session: SessionHandle,
  ms: number,
): Promise<ForwardingResult | 'cancelled'> =>
  new Promise<ForwardingResult | 'cancelled'>((resolve) => {
    const timer = setTimeout(resolve, ms, 'lost')
    session.request.onCancel = () => resolve('cancelled')
    void running.then(resolve)
    void running.finally(() => clearTimeout(timer))
  }).finally(() => {
    session.request.onCancel = undefined
  })
