/**
 * Merges the logs of several machines in time order. It holds at most one page of each log.
 *
 * @module
 */
import { parseEntries, type Entry } from './entries.ts'
import type { Cursor, LogRequest, Page } from './files.ts'

/** Returns the next page of each log of a machine, or none if the machine does not respond. */
export type ReadPages = (machine: string, request: LogRequest) => Promise<readonly Page[]>

interface Log {
  cursor: Cursor | undefined
  /** The entries that are read but not yet yielded, the oldest last. */
  waiting: Entry[]
  lastMs: number
  isEnd: boolean
}

const nextMsOf = ({ waiting }: Log): number => waiting.at(-1)?.timeMs ?? Infinity
const needsPage = ({ waiting, isEnd }: Log): boolean => waiting.length === 0 && !isEnd

export class LogMerger {
  readonly #read: ReadPages
  readonly #sinceMs: number
  /** By machine and source. */
  readonly #logs = new Map<string, Map<string, Log>>()

  constructor(read: ReadPages, sinceMs: number) {
    this.#read = read
    this.#sinceMs = sinceMs
  }

  /**
   * Yields the entries that were written since the previous call.
   * @param untilMs a later entry waits for the next call, because another log may get an earlier one after it has been read
   */
  async *next(machines: readonly string[], untilMs = Infinity): AsyncGenerator<readonly Entry[]> {
    const all = (): Log[] => [...this.#logs.values()].flatMap((logs) => [...logs.values()])
    // An entry waits only once, in case its machine's clock is ahead.
    const waited = new Set(all().flatMap(({ waiting }) => waiting))
    const isDue = ({ waiting }: Log): boolean => {
      const entry = waiting.at(-1)
      return entry !== undefined && (entry.timeMs <= untilMs || waited.has(entry))
    }
    for (const [machine, logs] of this.#logs) for (const log of logs.values()) log.isEnd = !machines.includes(machine)
    for (let due = machines; ; due = machines.filter((one) => this.#logsOf(one).values().some(needsPage))) {
      await Promise.all(due.map((machine) => this.#fill(machine)))
      const logs = all()
      const entries: Entry[] = []
      while (!logs.some(needsPage)) {
        const candidates = logs.filter(isDue)
        if (candidates.length === 0) return yield entries
        entries.push(candidates.reduce((one, other) => (nextMsOf(other) < nextMsOf(one) ? other : one)).waiting.pop()!)
      }
      yield entries
    }
  }

  #logsOf(machine: string): Map<string, Log> {
    return this.#logs.getOrInsertComputed(machine, () => new Map())
  }

  async #fill(machine: string): Promise<void> {
    const logs = this.#logsOf(machine)
    const known = [...logs]
    const cursors = Object.fromEntries(known.flatMap(([source, { cursor }]) => (cursor ? [[source, cursor]] : [])))
    const skipped = known.filter(([, log]) => !needsPage(log)).map(([source]) => source)
    const pages = await this.#read(machine, { cursors, skipped, sinceMs: this.#sinceMs })
    // A log that gets no page has been removed, or its machine does not respond.
    for (const log of logs.values()) if (needsPage(log)) log.isEnd = true
    for (const page of pages) {
      const previousMs = logs.get(page.source)?.lastMs ?? 0
      const entries = parseEntries(page, machine, previousMs)
      const waiting = entries.filter(({ timeMs }) => timeMs >= this.#sinceMs).toReversed()
      logs.set(page.source, {
        cursor: page.cursor,
        waiting,
        lastMs: entries.at(-1)?.timeMs ?? previousMs,
        isEnd: page.isEnd,
      })
    }
  }
}
