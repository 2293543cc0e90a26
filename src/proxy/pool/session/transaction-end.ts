/**
 * Finds the statements of a request that end a transaction. The pool has no parser, so each pattern errs on its safe side.
 *
 * @module
 */
import { singleFramesOf, type ClientFrame } from '../../../login/client-input.ts'
import { typeByte } from '../../../wire/pgwire/frames.ts'
import { readBind, readParse, readQuery } from '../../../wire/pgwire/messages.ts'
import type { SessionState } from './state.ts'

/** White space, or a comment that cannot be nested. */
const blank = String.raw`(?:\s|/\*[^*]*\*/|--[^\n\r]*(?:[\n\r]|$))`

/** Matches only SQL that is nothing but the command. */
const nothingBut = (words: string, suffix = ''): RegExp =>
  new RegExp(String.raw`^${blank}*(?:${words})(?:\s+(?:work|transaction))?${suffix}${blank}*(?:;${blank}*)?$`, 'i')

export const commitPattern = nothingBut('commit|end')
export const rollbackPattern = nothingBut('rollback|abort')
const chain = String.raw`(?:\s+and\s+(?:no\s+)?chain)?`
export const rollbackOrChainPattern = nothingBut('rollback|abort', chain)
/** If such a statement fails, no transaction block is open afterwards. */
export const transactionEndPattern = nothingBut('commit|end|rollback|abort', chain)
export const chainPattern = /\band\s+chain\b/i

/** Matches every COMMIT, and some other SQL. A statement begins after a semicolon or a comment. */
const mayCommit = /(?:^|[;\n\r]|\*\/)[ \t\f\v]*(?:commit|end)\b/i
/** Matches all SQL that has a further statement or transaction, and some other SQL. */
const mayContinue = /;\s*\S|\bchain\b/i

const [bind, parse, query] = ['B', 'P', 'Q'].map(typeByte)

/** What the statements of one request may do to its transaction. */
export class RequestSummary {
  /** False if the request has no COMMIT. */
  mayCommit = false
  /** False if nothing follows a COMMIT of the request, so that it commits at most one transaction and opens no other. */
  mayContinueAfterCommit = false
  /** False if the request has at most one statement. */
  mayHaveSeveral = false
  /** The SQL of the request, if it runs only one SQL string. */
  onlySql: string | undefined
  #isEmpty = true
  #parsed: { readonly name: string; readonly sql: string } | undefined

  /** Adds the request's next message. */
  add(item: ClientFrame, { statements, unnamed }: Pick<SessionState, 'statements' | 'unnamed'>): void {
    for (const { type, bytes } of singleFramesOf(item)) {
      if (type === query) this.#run(readQuery(bytes).toString('latin1'))
      else if (type === parse) {
        const { name, sql } = readParse(bytes)
        this.#parsed = { name, sql: sql.toString('latin1') }
      } else if (type === bind) {
        const { statement: name } = readBind(bytes)
        const body = (name === '' ? unnamed : statements.get(name))?.body
        this.#run(this.#parsed?.name === name ? this.#parsed.sql : body?.toString('latin1', 0, body.indexOf(0)))
      }
    }
  }

  /** @param sql undefined if the statement is unknown */
  #run(sql: string | undefined): void {
    const commitAt = sql?.search(mayCommit) ?? 0
    // The match may begin with the previous statement's semicolon.
    this.mayContinueAfterCommit ||=
      this.mayCommit || (commitAt >= 0 && mayContinue.test(sql?.slice(commitAt + 1) ?? ''))
    this.mayCommit ||= commitAt >= 0
    this.mayHaveSeveral ||= !this.#isEmpty || mayContinue.test(sql ?? '')
    this.onlySql = this.#isEmpty ? sql : undefined
    this.#isEmpty = false
  }
}
