/**
 * The agent's own prepared statements on a backend. Their names start with `allwrite.`, and the view
 * `pg_prepared_statements` does not show them.
 *
 * A statement counts as prepared only after a batch that parsed it has completed without an error. Until then it is
 * parsed again each time, because an error, abort or cancel may have preceded the Parse. Once prepared, it survives
 * rollbacks.
 *
 * @module
 */
import { bindUnnamed } from '../../../wire/pgwire/batches.ts'
import { close, parse } from '../../../wire/pgwire/messages.ts'
import type { StatementNames } from '../protocol/names.ts'

/** The maximum number of statements per backend. Beyond it, the oldest is closed. */
const preparedMax = 200

const prefix = 'allwrite.'

interface Statement {
  readonly name: string
  isPrepared: boolean
}

const keyOf = (sql: Buffer, types: Buffer, scope: string): string =>
  `${scope}\0${types.toString('latin1')}${sql.toString('latin1')}`

/** Messages that are sent together, with one Sync. */
export class PreparedBatch {
  readonly messages: Buffer[] = []
  readonly parsed = new Set<Statement>()

  /** Marks the parsed statements as prepared, after all messages have completed without an error. */
  succeeded(): void {
    for (const statement of this.parsed) statement.isPrepared = true
  }
}

export class AgentPreparedStatements {
  readonly #names: StatementNames
  /** Statements by {@link keyOf}. */
  readonly #known = new Map<string, Statement>()
  #asOf = 0
  #count = 0

  constructor(names: StatementNames) {
    this.#names = names
  }

  /**
   * Adds a Bind of the unnamed portal, preceded by a Parse if the statement is not prepared yet.
   * @param scope identifies the schema and the settings, if they matter. Parse fixes the result's types and the values
   * of literals, so equal SQL is not enough for a client's statement
   */
  bind(sql: Buffer, types: Buffer, rest: Buffer, batch: PreparedBatch, scope = ''): void {
    // DISCARD ALL or DEALLOCATE ALL may have run.
    if (this.#asOf !== this.#names.forgotten) this.forget()
    const key = keyOf(sql, types, scope)
    let statement = this.#known.get(key)
    if (statement === undefined) {
      if (this.#known.size >= preparedMax) this.#closeOldest(batch)
      statement = { name: `${prefix}${(this.#count += 1)}`, isPrepared: false }
      this.#known.set(key, statement)
    }
    if (!statement.isPrepared && !batch.parsed.has(statement)) {
      batch.messages.push(close('S', statement.name), parse(statement.name, sql.toString('latin1'), types, 'latin1'))
      batch.parsed.add(statement)
    }
    batch.messages.push(bindUnnamed(statement.name, rest))
  }

  has(sql: Buffer, types: Buffer, scope: string): boolean {
    return this.#asOf === this.#names.forgotten && this.#known.get(keyOf(sql, types, scope))?.isPrepared === true
  }

  #closeOldest({ messages }: PreparedBatch): void {
    for (const [key, { name }] of this.#known) {
      this.#known.delete(key)
      messages.push(close('S', name))
      return
    }
  }

  /** Marks all statements as unprepared, after code that may have deallocated them. */
  forget(): void {
    // Use new objects, so that a batch in flight cannot mark them as prepared.
    for (const [key, { name }] of this.#known) this.#known.set(key, { name, isPrepared: false })
    this.#asOf = this.#names.forgotten
  }
}
