/**
 * Delivers the committed rows of `allwrite.lambda_event` in one database, at least once and in no particular order
 * (ADR 81).
 *
 * A node sends the events that are assigned to it, and deletes each one after its delivery. If the oldest due event of
 * another node does not change for {@link takeoverMs}, this node assigns that node's events to itself. It measures that
 * time on its own monotonic clock, so clock skew and long transactions cause no takeover.
 *
 * @module
 */
import type { EventQueueCounts } from '../../../core/event-queue.ts'
import type { InternalTransactions, ServingHost } from '../../feature-api.ts'
import { errorDataOf, storableText, undeliverableState } from './errors.ts'
import type { LambdaEvent } from './lambda-calls.ts'

/** The number of concurrent deliveries per node and database. */
const deliveriesMax = 16
const takeoverMs = 10_000
/** The number of events that one transaction takes over. */
const takeoverRowsMax = 1_000
/** A node whose deliveries take longer than this shows that it is alive, in ms. */
const heartbeatMs = 3_000
const backoffSecondsMax = 300
const errorLengthMax = 1_000
/** Counting reads the whole table, so it may take only this share of the time. */
const countingShare = 0.02

const dueSql = `SELECT id, function_name AS name, region, qualifier, payload FROM allwrite.lambda_event
  WHERE node = $1 AND NOT held AND due_at <= now() AND id <> ALL ($2::uuid[]) ORDER BY due_at, id LIMIT $3`

const deliveredSql = 'DELETE FROM allwrite.lambda_event WHERE id = ANY ($1::uuid[])'

const failedSql = `UPDATE allwrite.lambda_event e
    SET attempts = attempts + 1, last_error = f.error, held = held OR f.is_permanent OR hold_at <= now(),
        due_at = now() + make_interval(secs => least(2 ^ least(attempts, 10), ${backoffSecondsMax}))
   FROM unnest($2::uuid[], $3::text[], $4::boolean[]) f (id, error, is_permanent) WHERE e.id = f.id AND e.node = $1`

const heartbeatSql = `UPDATE allwrite.lambda_event SET heartbeats = heartbeats + 1
  WHERE id = (SELECT id FROM allwrite.lambda_event WHERE node = $1 AND NOT held ORDER BY due_at, id LIMIT 1)`

/** Finds the oldest event of every other node, if it is due, with one index lookup per node. */
const oldestSql = `WITH RECURSIVE oldest AS (
    (SELECT node, id, due_at, heartbeats FROM allwrite.lambda_event WHERE NOT held ORDER BY node, due_at, id LIMIT 1)
    UNION ALL SELECT e.* FROM oldest o, LATERAL (
      SELECT node, id, due_at, heartbeats FROM allwrite.lambda_event WHERE NOT held AND node > o.node ORDER BY node, due_at, id LIMIT 1) e)
  SELECT node, concat_ws(' ', id, due_at, heartbeats) AS state FROM oldest WHERE node <> $1 AND due_at <= now()`

const takeoverSql = `UPDATE allwrite.lambda_event SET node = $1 WHERE node = $2 AND id IN (
  SELECT id FROM allwrite.lambda_event WHERE node = $2 AND NOT held ORDER BY due_at, id LIMIT ${takeoverRowsMax}) RETURNING 1`

const countSql = `SELECT count(*) FILTER (WHERE NOT held)::int AS waiting, count(*) FILTER (WHERE held)::int AS held,
  coalesce(greatest(extract(epoch FROM now() - min(created_at) FILTER (WHERE NOT held)), 0), 0)::int AS "oldestSeconds"
  FROM allwrite.lambda_event`

const noEvents: EventQueueCounts = { waiting: 0, held: 0, oldestSeconds: 0 }

export class EventDispatcher {
  /** The size of the queue as of a recent poll. */
  counts = noEvents
  readonly #host: ServingHost
  readonly #send: (event: LambdaEvent) => Promise<void>
  #transactions: Promise<InternalTransactions> | undefined
  #isWatching = false
  /** The events that are being sent or whose result is not stored yet, with the time at which each was started. */
  readonly #started = new Map<string, number>()
  /** The results that are not stored yet: a failure, or null after a delivery. */
  readonly #results = new Map<string, { readonly error: string; readonly isPermanent: boolean } | null>()
  /** The state of each other node's oldest due event, and the time since which it has been unchanged. */
  #oldest = new Map<number, { readonly state: string; readonly since: number }>()
  #lastHeartbeat = 0
  #nextCount = 0
  #isRunning = false
  #needsDispatch = false
  #needsPoll = false

  constructor(host: ServingHost, send: (event: LambdaEvent) => Promise<void>) {
    this.#host = host
    this.#send = send
  }

  get queued(): number {
    return this.counts.waiting + this.counts.held
  }

  /** Starts sending events as soon as they commit. Until then, certification spends no time on the table's key. */
  watch(): void {
    if (this.#isWatching) return
    this.#isWatching = true
    const changes = this.#host.watchTable('allwrite.lambda_event')
    changes.onChange(() => {
      this.#host.nodeApi.whenApplied(changes.at).then(
        () => this.#wake(),
        () => undefined,
      )
    })
  }

  /** Does the periodic work: retries, heartbeats, takeovers and counting. */
  poll(hasEvents: boolean): void {
    if (!hasEvents) {
      this.counts = noEvents
      this.#oldest.clear()
      return
    }
    this.watch()
    this.#needsPoll = true
    this.#wake()
  }

  #wake(): void {
    this.#needsDispatch = true
    if (this.#isRunning) return
    this.#isRunning = true
    void this.#run()
  }

  async #run(): Promise<void> {
    const host = this.#host
    try {
      while (this.#needsDispatch && host.serving() && !host.signal.aborted && host.awsConfig() !== undefined) {
        this.#needsDispatch = false
        const transactions = await (this.#transactions ??= host.connectInternal('events'))
        await this.#storeResults(transactions)
        if (this.#needsPoll) {
          this.#needsPoll = false
          await this.#sendHeartbeat(transactions)
          await this.#takeOver(transactions)
          await this.#count(transactions)
        }
        await this.#startDeliveries(transactions)
      }
    } catch (error) {
      // The next poll tries again.
      if (!host.signal.aborted) host.log.warn({ err: error, database: host.name }, 'could not process Lambda events')
      await this.#transactions?.catch(() => (this.#transactions = undefined))
    } finally {
      this.#isRunning = false
    }
  }

  async #startDeliveries(transactions: InternalTransactions): Promise<void> {
    const free = deliveriesMax - this.#started.size
    if (free === 0) return
    const due = await transactions.run(dueSql, [this.#host.node, [...this.#started.keys()], free])
    for (const event of due as readonly LambdaEvent[]) {
      this.#started.set(event.id, this.#host.now())
      void this.#deliver(event)
    }
  }

  async #deliver(event: LambdaEvent): Promise<void> {
    try {
      await this.#send(event)
      this.#results.set(event.id, null)
    } catch (thrown) {
      const { sqlState, message, detail } = errorDataOf(thrown)
      const text = detail === undefined ? message : `${message}: ${detail}`
      const error = storableText(text.slice(0, errorLengthMax))
      this.#results.set(event.id, { error, isPermanent: sqlState === undeliverableState })
    }
    this.#wake()
  }

  async #storeResults(transactions: InternalTransactions): Promise<void> {
    const results = [...this.#results]
    const delivered = results.flatMap(([id, failure]) => (failure === null ? [id] : []))
    const failed = results.flatMap(([id, failure]) => (failure === null ? [] : [{ id, ...failure }]))
    const columns = (['id', 'error', 'isPermanent'] as const).map((name) => failed.map((row) => row[name]))
    if (delivered.length > 0) await transactions.run(deliveredSql, [delivered])
    if (failed.length > 0) await transactions.run(failedSql, [this.#host.node, ...columns])
    for (const [id] of results) {
      this.#results.delete(id)
      this.#started.delete(id)
    }
  }

  async #sendHeartbeat(transactions: InternalTransactions): Promise<void> {
    const now = this.#host.now()
    const [waitingSince = now] = this.#started.values()
    if (now - Math.max(waitingSince, this.#lastHeartbeat) < heartbeatMs) return
    this.#lastHeartbeat = now
    await transactions.run(heartbeatSql, [this.#host.node])
  }

  async #takeOver(transactions: InternalTransactions): Promise<void> {
    const host = this.#host
    const rows = (await transactions.run(oldestSql, [host.node])) as readonly { node: number; state: string }[]
    const before = this.#oldest
    this.#oldest = new Map(
      rows.map(({ node, state }) => {
        const known = before.get(node)
        return [node, known?.state === state ? known : { state, since: host.now() }]
      }),
    )
    for (const [node, { since }] of this.#oldest) {
      if (host.now() - since < takeoverMs) continue
      host.log.info({ from: node, database: host.name }, 'taking over the Lambda events of an unresponsive node')
      while ((await transactions.run(takeoverSql, [host.node, node])).length === takeoverRowsMax)
        await this.#sendHeartbeat(transactions)
    }
  }

  async #count(transactions: InternalTransactions): Promise<void> {
    const began = this.#host.now()
    if (began < this.#nextCount) return
    const [counts] = await transactions.run(countSql)
    this.counts = { ...noEvents, ...counts }
    this.#nextCount = began + Math.min((this.#host.now() - began) / countingShare, takeoverMs)
  }
}
