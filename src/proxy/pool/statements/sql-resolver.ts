/**
 * Follows Parse and Bind messages that no server has confirmed, to find the SQL of later messages.
 *
 * @module
 */
import type { ClientFrame } from '../../../login/client-input.ts'
import { readBind, readExecute, readParse, readQuery } from '../../../wire/pgwire/messages.ts'
import { frontend } from '../messages/frames.ts'
import { sqlOf, type SessionStatements } from './statements.ts'

export class SqlResolver {
  readonly #parsed = new Map<string, string>()
  readonly #portals = new Map<string, string | undefined>()
  /** The names whose SQL was taken from the session. */
  readonly #fromSession = new Set<string>()
  /** True if the last message has replaced such a statement. If the session had recorded that, an earlier result was wrong. */
  hasReplaced = false

  /** Takes the next single message. Returns an empty string if it refers to no code, and undefined if its code is unknown. */
  next({ type, bytes }: ClientFrame, statements: SessionStatements): string | undefined {
    this.hasReplaced = false
    if (type === frontend.query) return readQuery(bytes).toString('latin1')
    if (type === frontend.execute) return this.#portals.get(readExecute(bytes))
    if (type === frontend.parse) {
      const { name, sql } = readParse(bytes)
      this.hasReplaced = this.#fromSession.delete(name)
      return this.#parsed.set(name, sql.toString('latin1')).get(name)
    }
    if (type === frontend.bind) {
      const { portal, statement } = readBind(bytes)
      return this.#portals.set(portal, this.#sqlOf(statement, statements)).get(portal)
    }
    return type === frontend.call ? undefined : ''
  }

  #sqlOf(name: string, statements: SessionStatements): string | undefined {
    const statement = this.#parsed.has(name) ? undefined : statements.get(name)
    if (statement) this.#fromSession.add(name)
    return statement ? sqlOf(statement) : this.#parsed.get(name)
  }
}
