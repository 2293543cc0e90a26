/**
 * Copies this machine's logs to standard output or syslog (`--log-to`).
 *
 * The files are the queue, so a slow destination delays no other process. The cursors are saved after each delivery, and a failed
 * delivery is repeated. An entry may therefore arrive twice, and is lost only if retention deletes it first.
 *
 * @module
 */
import { spawn } from 'node:child_process'
import { rename, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { text as readText } from 'node:stream/consumers'
import { once } from 'node:events'
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import type { LogFormat } from '../config/options.ts'
import { readJsonAs } from '../json.ts'
import { formatJson, formatText, parseEntries, type Entry } from './entries.ts'
import { cursorsSchema, readLogPages, type Cursor } from './files.ts'
import { commandOfDestination } from './options.ts'

const everyMs = 500
const retryMs = 5_000
const deliveryMsMax = 60_000
/** How long a shutdown waits for the last entries. */
const lastMsMax = 2_000

/** The facility local0, which is PostgreSQL's default, and the severities of RFC 5424. A FATAL error ends only one session. */
const facility = 16
const severities: Readonly<Record<string, number>> = { trace: 7, debug: 7, warn: 4, error: 3, fatal: 3 }

export interface ForwardOptions {
  readonly dir: string
  readonly machine: () => string
  readonly destination: string
  readonly format: LogFormat
  readonly log: (text: string) => void
}

export class LogForwarder implements AsyncDisposable {
  readonly #options: ForwardOptions
  readonly #path: string
  readonly #stopping = new AbortController()
  readonly #stopped = new AbortController()
  readonly #running: Promise<void>
  readonly #lastMs = new Map<string, number>()
  #cursors: Record<string, Cursor> = {}

  constructor(options: ForwardOptions) {
    this.#options = options
    this.#path = join(options.dir, 'log-cursors.json')
    try {
      this.#cursors = readJsonAs(cursorsSchema, this.#path) ?? {}
    } catch {
      // A machine crash has damaged the file, which is not flushed. The logs are sent again.
    }
    this.#running = this.#run()
  }

  async #run(): Promise<void> {
    const { log, destination } = this.#options
    const { signal } = this.#stopping
    for (let hasFailed = false; !this.#stopped.signal.aborted;) {
      const isLast = signal.aborted
      let waitMs = retryMs
      try {
        waitMs = (await this.#forwardPages()) ? everyMs : 0
        if (hasFailed) log(`the logs are being sent to ${destination} again`)
        hasFailed = false
      } catch (thrown) {
        if (!hasFailed) log(`could not send the logs to ${destination}: ${AllwriteError.from(thrown).message}`)
        hasFailed = true
      }
      if (isLast && waitMs > 0) return
      await delay(waitMs, undefined, { signal }).catch(() => undefined)
    }
  }

  /** Returns true if all logs are at their end. */
  async #forwardPages(): Promise<boolean> {
    const { dir, machine } = this.#options
    const pages = readLogPages(dir, { cursors: this.#cursors, skipped: [], sinceMs: 0 })
    const entries = pages.flatMap((page) => parseEntries(page, machine(), this.#lastMs.get(page.source) ?? 0))
    if (entries.length > 0) await this.#deliver(entries.toSorted((one, other) => one.timeMs - other.timeMs))
    for (const { source, timeMs } of entries) this.#lastMs.set(source, timeMs)
    this.#cursors = Object.fromEntries(pages.flatMap(({ source, cursor }) => (cursor ? [[source, cursor]] : [])))
    if (entries.length > 0)
      await writeFile(`${this.#path}.new`, JSON.stringify(this.#cursors), { mode: 0o600 })
        .then(() => rename(`${this.#path}.new`, this.#path))
        // On a full disk, the next supervisor repeats some entries.
        .catch(() => undefined)
    return pages.every(({ isEnd }) => isEnd)
  }

  async #deliver(entries: readonly Entry[]): Promise<void> {
    const { destination, format } = this.#options
    const plain = format === 'json' ? formatJson : formatText
    const forSyslog = (entry: Entry): string =>
      `<${facility * 8 + (severities[entry.level] ?? 6)}>${plain(entry).replaceAll(/\n(?=\s)/g, ' ')}`
    const [program, ...args] = commandOfDestination(destination)
    const child = spawn(program, args, {
      stdio: ['pipe', 'inherit', 'pipe'],
      // Ctrl-C must reach only the supervisor.
      detached: true,
      signal: this.#stopped.signal,
      // A reader of standard output may pause for any time. A repetition would only duplicate lines.
      ...(destination !== 'stdout' && { timeout: deliveryMsMax }),
    })
    child.stdin.on('error', () => undefined).end(entries.map(destination === 'stdout' ? plain : forSyslog).join(''))
    const [errors] = await Promise.all([readText(child.stderr), once(child, 'close')])
    // If a write fails, logger prints a warning and still exits with 0.
    if (child.exitCode !== 0 || errors !== '') throw new Error(errors.split('\n')[0] || `${program} did not finish`)
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#stopping.abort()
    const timer = setTimeout(() => this.#stopped.abort(), lastMsMax)
    await this.#running
    clearTimeout(timer)
  }
}
