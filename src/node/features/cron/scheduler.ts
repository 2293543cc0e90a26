/**
 * Decides when this node starts a job (ADR 125). Every node of the primary region runs a scheduler.
 *
 * Contract
 * 1. A node starts a run only after its claim has committed. Claims are certified, so each run starts once.
 * 2. The write node of the job's database claims at once. The others wait, each for a different time, so a run starts even if that
 *    node is lost. This order only avoids conflicts.
 * 3. An interrupted run is recorded as failed, and is not repeated.
 *
 * @module
 */
import { watchLeases, type KeyChanges, type Query, type ServingHost } from '../../feature-api.ts'
import { readDueTime, readJobs, readWriteNodes, type Job, type Jobs } from './jobs.ts'
import { runLeases, stateTable } from './lease.ts'
import { JobRunner } from './runner.ts'

const pollMs = 1_000
/** How long the first of the other nodes waits for the write node, and how much longer each further node waits, in ms. */
const standbyMs = 2_000
/** How long a node retries a login that it cannot accept now, in ms. */
const loginMsMax = 30_000
/** If no node was running at a job's time, the run still starts up to this much later, in ms. */
const lateMsMax = 300_000

interface NextRun {
  /** The values from which the time was computed. */
  readonly key: string
  readonly due: Awaited<ReturnType<typeof readDueTime>>
  /** Since when this node has known that the job is not running, as Unix time in ms. */
  idleSinceMs?: number
  /** When this node may repeat a failed attempt. */
  retryMs: number
  readonly isMissed: boolean
}

export class Scheduler {
  readonly #host: ServingHost
  readonly #query: Query
  readonly #firstQuery: Query
  readonly #lease: ReturnType<ServingHost['leases']>
  readonly #runner: JobRunner
  #next = new Map<string, NextRun>()
  #writeNodes: Awaited<ReturnType<typeof readWriteNodes>> = []
  /** Since when the state has not matched the jobs, as Unix time in ms. */
  #outdatedSinceMs: number | undefined
  #stopWatching: (() => void) | undefined
  #lastError = ''
  #wake = (): void => undefined

  /**
   * @param query runs on a connection of its own, because users can lock the jobs
   * @param firstQuery runs in the first database
   */
  constructor(host: ServingHost, query: Query, firstQuery: Query) {
    this.#firstQuery = firstQuery
    this.#host = host
    this.#query = query
    this.#lease = host.leases('cron', stateTable)
    this.#runner = new JobRunner(host, this.#lease)
    host.onClose(() => this.#stopWatching?.())
  }

  /** Runs until the database closes. @param useFence receives the fence for new job sessions */
  async run(useFence: (fence: KeyChanges) => void): Promise<void> {
    const host = this.#host
    while (!host.signal.aborted) {
      const woken = Promise.withResolvers<void>()
      this.#wake = woken.resolve
      const nextMs = await this.#poll(useFence).catch((error: unknown) => this.#warn(error))
      const timer = setTimeout(woken.resolve, Math.max(0, Math.min(pollMs, (nextMs ?? Infinity) - host.wallClock())))
      timer.unref()
      await woken.promise
      clearTimeout(timer)
    }
  }

  /** Starts the runs that are due, and returns the time of the next start. */
  async #poll(useFence: (fence: KeyChanges) => void): Promise<number> {
    const host = this.#host
    if (!host.serving() || !host.topology().isPrimary) {
      this.#stopWatching?.()
      this.#stopWatching = undefined
      this.#next.clear()
      await this.#runner.keepOnly([])
      return Infinity
    }
    this.#stopWatching ??= watchLeases(this.#lease, runLeases(host), (error) => this.#warn(error))
    // A run that ends during the query may still be in its result.
    const busy = this.#runner.jobIds
    const jobs = await readJobs(this.#query, host.node)
    await this.#runner.keepOnly(jobs.active)
    for (const id of jobs.ownRuns) if (!busy.has(id)) await this.#runner.finish(id)
    if (!jobs.launches) {
      this.#next.clear()
      return Infinity
    }
    useFence(this.#lease.fenceOf(host.node))
    this.#writeNodes = await readWriteNodes(this.#firstQuery)
    await this.#followJobs(jobs)
    await this.#computeNextRuns(jobs)
    const idle = jobs.active.filter(({ id, isRunning }) => !isRunning && !busy.has(id))
    return idle.reduce((first, job) => Math.min(first, this.#startIfDue(job, jobs)), Infinity)
  }

  async #followJobs({ active, hasLeftovers }: Jobs): Promise<void> {
    const { wallClock, name } = this.#host
    const isOutdated = hasLeftovers || active.some(({ scheduledAt }) => scheduledAt === null)
    const sinceMs = (this.#outdatedSinceMs = isOutdated ? (this.#outdatedSinceMs ?? wallClock()) : undefined)
    if (sinceMs === undefined || wallClock() - sinceMs < this.#delayMs(name, null)) return
    this.#outdatedSinceMs = undefined
    const { internal } = await this.#lease.open()
    await internal.run('SELECT allwrite.cron_follow_jobs($1)', [new Date(sinceMs).toISOString()])
    this.#wake()
  }

  async #computeNextRuns({ active, zone }: Jobs): Promise<void> {
    const { wallClock, log } = this.#host
    const next = new Map<string, NextRun>()
    for (const job of active.filter(({ scheduledAt }) => scheduledAt !== null)) {
      const key = JSON.stringify([job.schedule, job.scheduledAt, zone])
      let run = this.#next.get(job.id)
      if (run?.key !== key) {
        const due = await readDueTime(this.#query, job, zone)
        if (due === undefined) log.warn({ job: job.id }, 'cron job has an invalid schedule, or one that never matches')
        const isMissed = !job.isRunning && wallClock() - Math.max(due?.ms ?? Infinity, job.endedMs ?? 0) > lateMsMax
        run = { key, due, retryMs: 0, isMissed }
      }
      if (job.isRunning) delete run.idleSinceMs
      else run.idleSinceMs ??= wallClock()
      this.#runner.release(job.id, (run.due?.ms ?? Infinity) - wallClock())
      next.set(job.id, run)
    }
    this.#next = next
  }

  /** Returns the time at which this node should start the job, or Infinity if there is nothing to wait for. */
  #startIfDue(job: Job, { runningMax }: Jobs): number {
    const next = this.#next.get(job.id)
    if (next?.due === undefined || this.#runner.jobIds.size >= runningMax) return Infinity
    const nowMs = this.#host.wallClock()
    const turnMs = Math.max(next.due.ms, next.idleSinceMs ?? nowMs) + this.#delayMs(job.database, job.node)
    if (nowMs < Math.max(turnMs, next.retryMs)) return Math.max(turnMs, next.retryMs)
    next.retryMs = nowMs + pollMs
    const failure = next.isMissed ? 'job was not started within 5 minutes of its time' : (job.obstacle ?? undefined)
    void this.#runner
      .run({ job, at: next.due.at, failure, isLastAttempt: nowMs - turnMs > loginMsMax })
      .catch((error: unknown) => this.#warn(error))
      .finally(() => this.#wake())
    return Infinity
  }

  /** Returns how long this node leaves work to others. Without a write node, the node of the previous run comes first. */
  #delayMs(database: string, previous: number | null): number {
    const { node, topology, hasFailed } = this.#host
    const candidates: number[] = [node, ...topology().others.filter((one) => topology().isNear(one) && !hasFailed(one))]
    const assigned = this.#writeNodes.filter((one) => one.database === database).map((one) => one.node)
    const ranked = new Set([...assigned, previous ?? 0, ...candidates.toSorted((one, other) => one - other)])
    return standbyMs * [...ranked].filter((one) => candidates.includes(one)).indexOf(node)
  }

  #warn(error: unknown): undefined {
    const { log, signal, name } = this.#host
    // The node leases another range of run IDs by itself.
    if (signal.aborted || String(error) === this.#lastError || Reflect.get(Object(error), 'code') === '2200H') return
    this.#lastError = String(error)
    log.warn({ err: error, database: name }, 'could not schedule cron jobs')
  }
}
