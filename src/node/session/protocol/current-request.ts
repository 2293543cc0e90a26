/**
 * Remembers a client's running or latest statement, for monitoring. It keeps references, and decodes only when it is read.
 *
 * @module
 */
import type { ClientFrame } from '../../../login/client-input.ts'
import { typeByte } from '../../../wire/pgwire/frames.ts'
import { sequenceValuesName } from '../../../wire/pgwire/login-messages.ts'
import { readBind, readParse, readQuery, type TextEncoding } from '../../../wire/pgwire/messages.ts'
import type { ClassifiedStatement } from '../../statement/contract.ts'
import { isPoolQuery } from '../../statement/read-only-proof.ts'
import type { StatementNames } from './names.ts'

/** Corresponds to the default of track_activity_query_size. */
const lengthMax = 1_023

const poolSql =
  /^(?:DISCARD SEQUENCES$|SELECT (?:allwrite\.open_connection\(|1 FROM \(SELECT\) AS allwrite_|pg_catalog\..{0,60} AS allwrite_))/
const setSequenceValues = `SET ${sequenceValuesName} `

/** Returns true for the statements that a pool sends before and after those of its client. */
const isFromPool = (sql: string): boolean => isPoolQuery(sql) || poolSql.test(sql) || sql.startsWith(setSequenceValues)

interface Session {
  readonly pooled: string | undefined
  readonly encoding: TextEncoding
  readonly names: StatementNames
}

export class CurrentRequest {
  readonly #session: Session
  /** The request's first message, until one of its statements runs. */
  #first: ClientFrame | undefined
  #statement = ''
  /** Unix time in ms. Undefined between requests, and on the fast path, where nothing waits in the agent. */
  start: number | undefined

  constructor(session: Session) {
    this.#session = session
  }

  begin(first: ClientFrame): void {
    this.#first = first
    this.start = Date.now()
  }

  recordStatement(statement: ClassifiedStatement | undefined): void {
    if (statement === undefined) return
    this.#first = undefined
    if (this.#session.pooled === undefined || !isFromPool(statement.text)) this.#statement = statement.text
  }

  end(): void {
    this.#first = this.start = undefined
  }

  get statement(): string {
    const next = this.#first && this.#sqlOf(this.#first)
    const sql = next === undefined || isFromPool(next) ? this.#statement : next
    // The round trip replaces half of a surrogate pair, which PostgreSQL would reject in JSON.
    return Buffer.from(sql.slice(0, lengthMax)).toString()
  }

  #sqlOf({ type, bytes }: ClientFrame): string | undefined {
    const { encoding, names } = this.#session
    try {
      if (type === typeByte('Q')) return readQuery(bytes).toString(encoding, 0, lengthMax).replaceAll('\0', '')
      if (type === typeByte('P')) return readParse(bytes).sql.toString(encoding, 0, lengthMax)
      return type === typeByte('B') ? names.statement(readBind(bytes).statement)?.text : undefined
    } catch {
      // The session reports a malformed message when it runs the request.
      return undefined
    }
  }
}
