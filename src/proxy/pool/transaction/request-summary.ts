/**
 * What the statements of one request may do to its transaction. The pool needs it only if the request fails or is lost.
 *
 * @module
 */
import { singleFramesOf, type ClientFrame } from '../../../login/client-input.ts'
import { frontend } from '../messages/frames.ts'
import { commandsOf, type Command } from '../statements/parse-tree.ts'
import { SqlResolver } from '../statements/sql-resolver.ts'
import type { SessionStatements } from '../statements/statements.ts'

/** A batch can have any length. Its later transaction ends count as unknown. */
const endsMax = 10_000

export class RequestSummary {
  /** False if the request has no COMMIT. */
  mayCommit = false
  /** False if nothing follows a COMMIT of the request, so that it commits at most one transaction and opens no other. */
  mayContinueAfterCommit = false
  /** False if the request has at most one statement. */
  mayHaveSeveral = false
  /** The SQL of the request, if it runs only one SQL string. */
  onlySql: string | undefined
  /** The request's command, if it has only one. */
  only: Command | undefined
  #last: { readonly sql: string | undefined; readonly commands: readonly Command[] } | undefined
  /** The commands that are known to end a transaction, by the number of statements that run before them. */
  readonly ends = new Map<number, Command>()
  #executed = 0
  readonly #resolver = new SqlResolver()

  /** Adds the request's next message. */
  add(item: ClientFrame, statements: SessionStatements): void {
    for (const frame of singleFramesOf(item)) {
      const sql = this.#resolver.next(frame, statements)
      if (this.#resolver.hasReplaced) {
        this.#mayRun(undefined)
        this.ends.clear()
      }
      if (frame.type === frontend.query || frame.type === frontend.bind) this.#mayRun(sql)
      if (frame.type === frontend.query) for (const command of this.#commandsOf(sql)) this.#execute(command)
      else if (frame.type === frontend.execute) this.#execute(this.#commandsOf(sql)[0] ?? 'other')
    }
  }

  #execute(command: Command): void {
    if (endsTransaction(command) && this.ends.size < endsMax) this.ends.set(this.#executed, command)
    this.#executed++
  }

  #commandsOf(sql: string | undefined): readonly Command[] {
    if (sql === undefined) return ['unknown']
    return sql === this.#last?.sql ? this.#last.commands : commandsOf(sql)
  }

  /** @param sql undefined if the statement is unknown */
  #mayRun(sql: string | undefined): void {
    const last = this.#last
    const commands = this.#commandsOf(sql)
    for (const command of commands) {
      const mayChain = command === 'commit and chain' || command === 'unknown'
      this.mayContinueAfterCommit ||= this.mayCommit || mayChain
      this.mayCommit ||= command === 'commit' || mayChain
    }
    this.mayHaveSeveral ||= last !== undefined || commands.length > 1
    this.only = this.mayHaveSeveral ? undefined : commands[0]
    this.onlySql = last ? undefined : sql
    this.#last = { sql, commands }
  }
}

/** Returns true for COMMIT and ROLLBACK, with or without AND CHAIN. */
export const endsTransaction = (command: Command | undefined): boolean =>
  command !== undefined && command !== 'other' && command !== 'unknown'
