/**
 * The queries of a database's control connection that let sessions change their node (ADR 119). A failure affects all sessions at
 * once, so they share these queries. No method rejects.
 *
 * @module
 */
import { markChannel } from '../../../core/notification-marks.ts'
import { quoteString } from '../../../core/quote.ts'
import { createSharedRuns } from '../../../core/shared-runs.ts'
import type { CommitProgress } from '../connections/commit-progress.ts'
import type { InternalResponse } from '../messages/responses.ts'
import type { Notification, MarkRange } from '../messages/notifications.ts'

type Rows = InternalResponse['rows'] | undefined

const textOf = (hex: string | null | undefined): string => Buffer.from(hex ?? '', 'hex').toString('latin1')

export class MoveControl {
  readonly #query: (database: string, sql: string) => Promise<InternalResponse>
  readonly #progress: CommitProgress
  readonly #share = createSharedRuns<Rows>()
  /** The claims that wait for the next query, by its key. */
  readonly #claims = new Map<string, string[]>()

  constructor(query: (database: string, sql: string) => Promise<InternalResponse>, progress: CommitProgress) {
    this.#query = query
    this.#progress = progress
  }

  /** See node/features/advisory-locks/takeover.ts and node/features/pid-registry. Returns false if no node has responded. */
  async park(database: string, what: 'locks' | 'pids', claim: string): Promise<boolean> {
    const key = `${what} ${database}`
    this.#claims.getOrInsert(key, []).push(claim)
    const rows = await this.#run(database, what, () => {
      const claims = this.#claims.get(key) ?? []
      this.#claims.delete(key)
      return `SELECT allwrite.park_${what}(${quoteString(claims.join(' '))})`
    })
    return rows !== undefined
  }

  /** Commits a mark after all earlier commits. Returns false if it could not. */
  async markNotifications(database: string): Promise<boolean> {
    // If the query is repeated, it must not commit the same mark again.
    const sql = (): string => `SELECT pg_notify('${markChannel}', '${this.#progress.seen}:' || gen_random_uuid())`
    return (await this.#run(database, 'mark', sql)) !== undefined
  }

  /** The result may include other channels. */
  async readNotifications(database: string, range: MarkRange): Promise<Notification[] | undefined> {
    const { first, last, encoding, channels } = range
    // Listeners share a query for all channels, unless their encoding may lack a character of another channel.
    const wanted =
      encoding === 'UTF8' ? 'NULL' : `'{${channels.map((name) => Buffer.from(name, 'latin1').toString('hex')).join()}}'`
    const sql = `SELECT * FROM allwrite.notifications_between(${[first, last, encoding].map(quoteString).join()}, ${wanted})`
    const rows = await this.#run(database, sql, () => sql)
    return rows?.map(([channel, payload]) => ({ channel: textOf(channel), payload: textOf(payload) }))
  }

  #run(database: string, key: string, sqlOf: () => string): Promise<Rows> {
    return this.#share(`${database}\0${key}`, () =>
      this.#query(database, sqlOf()).then(
        ({ rows }) => rows,
        () => undefined,
      ),
    )
  }
}
