/**
 * Executes this node's runs. A run logs in first and claims the job afterwards, so a node that accepts no sessions leaves the job to
 * another node.
 *
 * A login costs two role commands (job-session.ts). A job that runs at least once a minute therefore keeps its session.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { pause } from '../../../journal/cancel.ts'
import { heartbeatMs, type LeaseServices, type ServingHost } from '../../feature-api.ts'
import { JobSession, type Outcome } from './job-session.ts'
import type { Job } from './jobs.ts'
import { heartbeatSql, interruptedMessage } from './lease.ts'

export interface DueRun {
  readonly job: Job
  /** The time for which the run is scheduled. */
  readonly at: string
  /** If set, the run is only recorded as failed. */
  readonly failure: string | undefined
  /** If true, a login failure is recorded even if another node might succeed. */
  readonly isLastAttempt: boolean
}

interface Run {
  session?: JobSession
  /** When the claim committed, on the monotonic clock. */
  startedMs?: number
  isCancelled?: boolean
}

interface IdleSession {
  readonly job: Job
  readonly session: JobSession
  readonly sinceMs: number
}

const idleMsMax = 65_000
/** The idle sessions count towards the node's max_connections. */
const idleSessionsMax = 8
const retryMs = 1_000

export class JobRunner {
  readonly #host: ServingHost
  readonly #lease: LeaseServices
  readonly #runs = new Map<string, Run>()
  readonly #idle = new Map<string, IdleSession>()
  #isBeating = false

  constructor(host: ServingHost, lease: LeaseServices) {
    this.#host = host
    this.#lease = lease
    const timer = setInterval(() => void this.#sendHeartbeat(), heartbeatMs)
    const vacate = (database: string): void => this.#closeIdle(({ job }) => job.database === database)
    const closeAll = (): void => {
      this.#closeIdle(() => true)
      for (const { session } of this.#runs.values()) session?.close()
    }
    host.vacaters.add(vacate)
    lease.fenceOf(host.node).onChange(closeAll)
    host.onClose(() => {
      clearInterval(timer)
      host.vacaters.delete(vacate)
      closeAll()
    })
  }

  /** The jobs that this node is starting or running. */
  get jobIds(): ReadonlySet<string> {
    return new Set(this.#runs.keys())
  }

  /** Resolves when the run has been recorded, or was left to another node. */
  async run(due: DueRun): Promise<void> {
    const run: Run = {}
    this.#runs.set(due.job.id, run)
    try {
      await this.#execute(due, run)
    } finally {
      run.session?.close()
      this.#runs.delete(due.job.id)
    }
  }

  /** Cancels the runs of jobs that are no longer active, and closes the sessions that no job will use. */
  async keepOnly(active: readonly Job[]): Promise<void> {
    const keys = new Map(active.map(({ id, loginKey }) => [id, loginKey]))
    const now = this.#host.now()
    this.#closeIdle(({ job, sinceMs }) => keys.get(job.id) !== job.loginKey || now - sinceMs > idleMsMax)
    for (const [id, run] of this.#runs) {
      if (keys.has(id) || run.session === undefined || run.startedMs === undefined) continue
      run.isCancelled = true
      await this.#host.inspector.cancel(run.session.pid)
    }
  }

  /** Records the end of a run. It retries, because the job cannot run again until then. */
  async finish(
    jobId: string,
    { status, message }: Outcome = { status: 'failed', message: interruptedMessage },
  ): Promise<void> {
    const { node, log, signal } = this.#host
    for (let attempt = 1; !signal.aborted; attempt++) {
      try {
        const { internal } = await this.#lease.open()
        await internal.run('SELECT allwrite.cron_finish($1, $2, $3, $4)', [node, jobId, status, message])
        return
      } catch (error) {
        if (!this.#host.topology().isPrimary) return
        if (attempt === 1 && !signal.aborted)
          log.warn({ err: error, job: jobId }, 'could not record the end of a cron job')
        await pause(retryMs, signal)
      }
    }
  }

  async #execute({ job, at, failure: known, isLastAttempt }: DueRun, run: Run): Promise<void> {
    const host = this.#host
    let failure = known
    try {
      if (failure === undefined) run.session = await this.#sessionFor(job)
    } catch (thrown) {
      const error = AllwriteError.from(thrown)
      if (error.code === 'unavailable' && !isLastAttempt) return
      failure = `connection failed: ${AllwriteError.from(error.cause ?? error).message}`
    }
    const { session } = run
    const { internal } = await this.#lease.open()
    const [claim] = await internal.run('SELECT allwrite.cron_claim($1, $2, $3, $4, $5) AS command', [
      host.node,
      job,
      at,
      session && host.pids.clusterPid(session.pid),
      failure,
    ])
    const command = claim?.['command']
    if (typeof command !== 'string') return
    if (session === undefined) return host.log.warn({ job: job.id }, `cron job did not start: ${failure}`)
    run.startedMs = host.now()
    const outcome = await session.run(command)
    const isKept = this.#idle.size < idleSessionsMax && !run.isCancelled && (await session.reset())
    delete run.session
    if (isKept) this.#idle.set(job.id, { job, session, sinceMs: host.now() })
    else session.close()
    // The message may quote data, so only the job's owner gets it.
    if (outcome.status === 'failed') host.log.info({ job: job.id }, 'cron job failed')
    const isCancelled = run.isCancelled && outcome.status === 'failed'
    await this.finish(job.id, isCancelled ? { status: 'failed', message: 'job canceled' } : outcome)
  }

  /** Closes a job's idle session, because its next run is too far away. */
  release(jobId: string, dueInMs: number): void {
    if (dueInMs > idleMsMax) this.#closeIdle(({ job }) => job.id === jobId)
  }

  async #sessionFor(job: Job): Promise<JobSession> {
    const idle = this.#idle.get(job.id)
    this.#idle.delete(job.id)
    if (idle?.job.loginKey === job.loginKey && idle.session.isUsable) return idle.session
    idle?.session.close()
    return JobSession.open(this.#host, job)
  }

  #closeIdle(isUnwanted: (idle: IdleSession) => boolean): void {
    for (const [id, idle] of this.#idle) {
      if (!isUnwanted(idle)) continue
      idle.session.close()
      this.#idle.delete(id)
    }
  }

  /** Uses another connection than claims, which may wait for a user's lock. */
  async #sendHeartbeat(): Promise<void> {
    const { node, now, internal, log, signal } = this.#host
    const isNeeded = this.#runs.values().some(({ startedMs = Infinity }) => now() - startedMs > heartbeatMs / 2)
    if (!isNeeded || this.#isBeating) return
    this.#isBeating = true
    await internal.run(heartbeatSql, [node]).catch((error: unknown) => {
      if (!signal.aborted) log.warn({ err: error }, 'could not renew the lease of the running cron jobs')
    })
    this.#isBeating = false
  }
}
