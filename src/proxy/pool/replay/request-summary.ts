/**
 * What the statements of one request may do to its transaction. The pool needs it only if the request fails or is lost.
 *
 * @module
 */
import { singleFramesOf, type ClientFrame } from '../../../login/client-input.ts'
import { readBind, readParse, readQuery } from '../../../wire/pgwire/messages.ts'
import { frontend } from '../session/frames.ts'
import { commandsOf, type Command } from '../statements/parse-tree.ts'
import { sqlOf, type SessionStatements } from '../statements/statements.ts'

export class RequestSummary {
  /** False if the request has no COMMIT. */
  mayCommit = false
  /** False if nothing follows a COMMIT of the request, so that it commits at most one transaction and opens no other. */
  mayContinueAfterCommit = false
  /** False if the request has no AND CHAIN. */
  mayChain = false
  /** False if the request has at most one statement. */
  mayHaveSeveral = false
  /** The SQL of the request, if it runs only one SQL string. */
  onlySql: string | undefined
  /** The request's command, if it has only one. */
  only: Command | undefined
  #last: { readonly sql: string | undefined; readonly commands: readonly Command[] } | undefined
  readonly #parsed = new Map<string, string>()
  /** The names whose SQL was taken from the session. */
  readonly #bound = new Set<string>()

  /** Adds the request's next message. */
  add(item: ClientFrame, statements: SessionStatements): void {
    for (const { type, bytes } of singleFramesOf(item)) {
      if (type === frontend.query) this.#run(readQuery(bytes).toString('latin1'))
      else if (type === frontend.parse) {
        const { name, sql } = readParse(bytes)
        this.#parsed.set(name, sql.toString('latin1'))
        // The session may already have had this statement in place of the one that was bound.
        if (this.#bound.delete(name)) this.#run(undefined)
      } else if (type === frontend.bind) {
        const { statement: name } = readBind(bytes)
        const statement = this.#parsed.has(name) ? undefined : statements.get(name)
        if (statement) this.#bound.add(name)
        this.#run(statement ? sqlOf(statement) : this.#parsed.get(name))
      }
    }
  }

  /** @param sql undefined if the statement is unknown */
  #run(sql: string | undefined): void {
    const last = this.#last
    const commands = sql === undefined ? (['unknown'] as const) : sql === last?.sql ? last.commands : commandsOf(sql)
    for (const command of commands) {
      const mayChain = command === 'commit and chain' || command === 'unknown'
      this.mayChain ||= mayChain || command === 'rollback and chain'
      this.mayContinueAfterCommit ||= this.mayCommit || mayChain
      this.mayCommit ||= command === 'commit' || mayChain
    }
    this.mayHaveSeveral ||= last !== undefined || commands.length > 1
    this.only = this.mayHaveSeveral ? undefined : commands[0]
    this.onlySql = last ? undefined : sql
    this.#last = { sql, commands }
  }
}

/** Returns true for a command after whose failure no transaction block is open. */
export const endsTransaction = (command: Command | undefined): boolean =>
  command !== undefined && command !== 'other' && command !== 'unknown'
