/**
 * Supervises one etcd process. It adopts a running process, restarts it when it exits, and reports problems from its
 * log.
 *
 * @module
 */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { AllwriteError } from '../core/errors.ts'
import { isRunning, processCommand, type FoundProcess } from '../postgres/index.ts'
import { isSameMember } from './command-line.ts'
import { LogFile } from './log-file.ts'
import { stopEtcdProcess, findEtcdProcess, launchEtcd } from './process.ts'
import { findLogWarnings, diagnoseExit } from './log-diagnosis.ts'

export interface ProcessSupervisorOptions {
  readonly bin: string
  readonly args: readonly string[]
  /** The real path of the member's data directory. */
  readonly data: string
  readonly logFile: string
  readonly notify: (text: string) => void
}

/** The polling interval for the process and its log, in ms. */
const pollMs = 250
/** The delay before a restart, in ms. It doubles each time. */
const pauseMs = { first: 250, max: 30_000 } as const
/** If a process has run for this long, its restart delay is reset to the first value. In ms. */
const steadyMs = 60_000
/** The minimum interval before the same message is reported again, in ms. */
const repeatWarningMs = 60 * 60_000
/** The number of starts that may fail for an unknown reason before the start is abandoned. */
const startsMax = 4
/** How much of the recent log is kept to explain an exit. */
const saidCharsMax = 64 * 1024

export class ProcessSupervisor {
  readonly #options: ProcessSupervisorOptions
  readonly #log: LogFile
  /** Maps each kind of message to the time at which it was last reported, in ms. */
  readonly #reported = new Map<string, number>()
  #environment: Readonly<Record<string, string>> = {}
  #process: FoundProcess | undefined
  #timer: NodeJS.Timeout | undefined
  #polling: Promise<void> = Promise.resolve()
  #output = ''
  #wasReady = false
  #starts = 0
  #startedAt = 0
  #pauseMs: number = pauseMs.first
  #failure: AllwriteError | undefined

  constructor(options: ProcessSupervisorOptions) {
    this.#options = options
    this.#log = new LogFile(options.logFile)
  }

  get pid(): number | undefined {
    return this.#process?.pid
  }

  /** The reason why the process stays down. Undefined while it is running or will be restarted. */
  get failure(): AllwriteError | undefined {
    return this.#failure
  }

  /**
   * True if the member was removed or has lost its data, and must join again. Nothing else keeps down a member that has
   * responded once.
   */
  get isRemoved(): boolean {
    return this.#wasReady && this.#failure !== undefined
  }

  /**
   * Resolves when a process is running. A later exit is detected by polling.
   * @throws AllwriteError configuration if the binary cannot be run
   */
  async start(environment: Readonly<Record<string, string>>): Promise<void> {
    const { bin, args, data } = this.#options
    this.release()
    await this.#polling
    this.#environment = environment
    this.#failure = undefined
    this.#wasReady = false
    this.#starts = 0
    this.#pauseMs = pauseMs.first
    this.#log.skip()
    this.#process = findEtcdProcess(data)
    if (this.#process !== undefined && !isSameMember(processCommand(this.#process.pid), [bin, ...args])) {
      await stopEtcdProcess(this.#process)
      this.#process = undefined
    }
    if (this.#process === undefined) await this.#launch()
    this.#schedulePoll()
  }

  /** Records that the member has responded. From now on it is restarted after any exit, unless it must join again. */
  ready(): void {
    this.#wasReady = true
  }

  /** Stops supervising the process and leaves it running. */
  release(): void {
    clearTimeout(this.#timer)
    this.#timer = undefined
  }

  /** Stops the process, even if an earlier supervisor started it. */
  async stop(): Promise<void> {
    this.release()
    await this.#polling
    const running = this.#process ?? findEtcdProcess(this.#options.data)
    this.#process = undefined
    if (running !== undefined) await stopEtcdProcess(running)
  }

  async #launch(): Promise<void> {
    const { bin, args } = this.#options
    this.#output = ''
    this.#starts++
    this.#startedAt = performance.now()
    this.#process = await launchEtcd(bin, args, this.#environment, this.#log)
  }

  async #restart(): Promise<void> {
    const { data, notify } = this.#options
    if (!this.#wasReady || existsSync(join(data, 'member', 'wal'))) return this.#launch()
    // Without its data, etcd would bootstrap a new, empty cluster at this member's address.
    this.#failure = new AllwriteError(
      'configuration',
      `the data of this machine's etcd member is missing from "${data}"`,
    )
    notify(this.#failure.message)
  }

  #schedulePoll(afterMs: number = pollMs): void {
    const timer = setTimeout(() => {
      this.#polling = this.#poll()
        .catch((error: unknown) => {
          this.#reportOnce(AllwriteError.from(error).message)
          return pollMs
        })
        .then((waitMs) => {
          // Stop polling if the process was released in the meantime or is permanently down.
          if (this.#timer === timer && this.#failure === undefined) this.#schedulePoll(waitMs)
        })
    }, afterMs)
    this.#timer = timer.unref()
  }

  /** Polls the log and the process. Returns the delay until the next poll, in ms. */
  async #poll(): Promise<number> {
    const news = this.#log.readNewLines()
    await this.#log.rotate()
    this.#output = (this.#output + news).slice(-saidCharsMax)
    for (const { message, text } of findLogWarnings(news)) this.#reportOnce(message, text)
    if (this.#process === undefined) await this.#restart()
    else if (!isRunning(this.#process)) {
      this.#process = undefined
      return this.#ended()
    }
    return pollMs
  }

  /** Reports why the process exited. Returns the delay before its restart, in ms. */
  #ended(): number {
    const { error, isKnown, isFinal } = diagnoseExit(this.#output, this.#log.path)
    if (isFinal || (!this.#wasReady && (isKnown || this.#starts >= startsMax))) {
      this.#failure = error
      if (this.#wasReady) this.#options.notify(`${error.message}. ${error.hint}`)
      return 0
    }
    if (performance.now() - this.#startedAt > steadyMs) this.#pauseMs = pauseMs.first
    const waitMs = this.#pauseMs
    // Before the member is ready, the caller that waits for it gets the last reason. On a full disk, the log contains
    // only the first.
    if (this.#wasReady && (isKnown || waitMs === pauseMs.first)) {
      this.#reportOnce(`restarting etcd: ${error.message}. ${error.detail}`)
    }
    this.#pauseMs = Math.min(waitMs * 2, pauseMs.max)
    return waitMs
  }

  /** Reports a message at most once per interval. A member that cannot start would otherwise repeat it every 30 s. */
  #reportOnce(kind: string, text = kind): void {
    const now = performance.now()
    if (now - (this.#reported.get(kind) ?? -Infinity) < repeatWarningMs) return
    this.#reported.set(kind, now)
    this.#options.notify(text)
  }
}
