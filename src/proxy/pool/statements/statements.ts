/**
 * The prepared statements of the extended protocol: those of a session, and their copies on a backend (ADR 28). Pure.
 *
 * A copy has the client's own name. Both sides change only when the server has confirmed a change, so a session that keeps its
 * backend needs no help from the pool. Names are decoded as latin1, and that of the unnamed statement is empty.
 *
 * @module
 */
import type { ParseSettings } from '../../../wire/pgwire/parse-settings.ts'
import type { Description } from '../messages/responses.ts'

/** A period in which one session has a backend. The settings in it decide the types and literals of the statements analyzed in it. */
interface Tenure {
  hasDefaultSettings: boolean
}

export interface Statement {
  /** The bytes of its Parse message after the name. */
  readonly body: Buffer
  /** The `client_encoding` of those bytes. */
  readonly encoding: string | undefined
  readonly tenure: Tenure
  /** The settings at its Parse, unless they do not matter, and the newest journal position that its client could know then. */
  readonly origin?: { readonly settings: ParseSettings; readonly position: number } | undefined
  /** Its parameter and result types, once they are known. Every copy must have them. */
  description: Description | undefined
}

/** The server ignores the bytes of a name beyond NAMEDATALEN - 1. */
export const keyOf = (name: string): string => name.slice(0, 63)

export const sqlOf = ({ body }: Statement): string => body.toString('latin1', 0, body.indexOf(0))

export const namedCount = (statements: ReadonlyMap<string, Statement>): number =>
  statements.size - Number(statements.has(''))

/** Returns the body for a new copy. It declares the inferred types, which PostgreSQL also keeps when it analyzes again. */
export function bodyOfCopy({ body, description }: Statement): Buffer {
  if (description === undefined) return body
  const typesStart = body.indexOf(0) + 1
  const types = Buffer.from(description.parameters)
  for (let at = 2; at < types.length && typesStart + at < body.length; at += 4)
    if (types.readUInt32BE(at) === 0) types.writeUInt32BE(body.readUInt32BE(typesStart + at), at)
  return Buffer.concat([body.subarray(0, typesStart), types])
}

type Versions = Map<string, Statement | undefined>

export class SessionStatements {
  readonly #current = new Map<string, Statement>()
  /** For each name that the transaction has changed, its statement before the transaction. */
  #before: Versions | undefined
  /** During a replay, the statements that the client knows under those names. */
  #known: Versions | undefined
  /** The backend that has followed every change. */
  backend: BackendStatements | undefined

  get all(): ReadonlyMap<string, Statement> {
    return this.#current
  }

  get(name: string): Statement | undefined {
    return this.#current.get(keyOf(name))
  }

  /** Records a change that the backend has confirmed. */
  set(name: string, statement: Statement | undefined): void {
    const old = this.#current.get(name)
    if (this.backend) assign(this.backend.copies, name, statement)
    if (old === statement) return
    this.#before ??= new Map()
    if (!this.#before.has(name)) this.#before.set(name, old)
    else if (this.#before.get(name) === statement) this.#before.delete(name)
    assign(this.#current, name, statement)
  }

  /** Destroys the unnamed statement for a message that the pool has answered, also if a replay has not caught up. */
  dropUnnamed(): void {
    this.set('', undefined)
    this.#known?.set('', undefined)
  }

  deallocateAll(): void {
    for (const name of this.#current.keys()) if (name !== '') this.set(name, undefined)
  }

  /** Returns to the start of the transaction, before a replay. */
  rewind(): void {
    this.#known ??= new Map([...(this.#before?.keys() ?? [])].map((name) => [name, this.#current.get(name)]))
    this.backend = undefined
    for (const [name, statement] of this.#before ?? []) assign(this.#current, name, statement)
  }

  /** Records that the replay has reached what the client knows. */
  caughtUp(): void {
    this.#known = undefined
  }

  /** Prepared statements survive their transaction. If its replay has not caught up, they are again as the client knows them. */
  endTransaction(): void {
    if (this.#known) {
      this.rewind()
      for (const [name, statement] of this.#known) assign(this.#current, name, statement)
    }
    this.#before = this.#known = undefined
  }
}

function assign(statements: Map<string, Statement>, name: string, statement: Statement | undefined): void {
  if (statement) statements.set(name, statement)
  else statements.delete(name)
}

export class BackendStatements {
  /** A name that may exist on the backend has an entry. Only if that is the session's own object, the session may execute it. */
  readonly copies = new Map<string, Statement>()
  tenure: Tenure = { hasDefaultSettings: true }
  /** False if the backend has all named statements of its session. */
  mayLackSome = false
  session: SessionStatements | undefined

  settingsMayChange(): void {
    this.tenure.hasDefaultSettings = false
  }

  /** Gives the backend to a session, and returns the names that must be closed. An equal copy of another session is kept. */
  assignTo(session: SessionStatements, hasDefaultSettings: boolean): string[] {
    const foreign: string[] = []
    for (const [name, copy] of this.copies) {
      const wanted = session.get(name)
      if (wanted === copy || name === '') continue
      const isKept = wanted !== undefined && this.tenure.hasDefaultSettings && isEqual(wanted, copy)
      assign(this.copies, name, isKept ? wanted : undefined)
      if (!isKept) foreign.push(name)
    }
    if (this.session !== session) this.tenure = { hasDefaultSettings }
    else if (!hasDefaultSettings) this.settingsMayChange()
    this.session = session
    session.backend = this
    this.mayLackSome = this.#lacksSome()
    return foreign
  }

  /** Records a new copy of one of the session's statements. */
  restored(name: string, statement: Statement): void {
    this.copies.set(name, statement)
    this.mayLackSome &&= this.#lacksSome()
  }

  #lacksSome(): boolean {
    for (const [name, statement] of this.session?.all ?? [])
      if (name !== '' && this.copies.get(name) !== statement) return true
    return false
  }
}

const isEqual = (wanted: Statement, copy: Statement): boolean =>
  wanted.tenure.hasDefaultSettings &&
  wanted.description !== undefined &&
  wanted.description.digest === copy.description?.digest &&
  wanted.body.equals(copy.body)
