/**
 * Maps the names of a client's prepared statements and portals to their classified statements. An unknown name (created
 * by SQL or by a function) is treated as opaque code.
 *
 * A statement's name is recorded when the server sends ParseComplete, in order. A batch sees its own Parse messages
 * immediately through the overlay. That is safe because the server skips the rest of the batch if one of them fails.
 *
 * @module
 */
import type { ClassifiedStatement } from '../../statement/contract.ts'

/** The maximum number of names of each kind. Beyond it, the oldest name is forgotten and treated as opaque code. */
const namesMax = 10_000

/** An empty list of parameter types: a count of zero. */
const noTypes = Buffer.alloc(2)

export class StatementNames {
  readonly #statements = new Map<string, ClassifiedStatement>()
  readonly #overlay = new Map<string, ClassifiedStatement>()
  readonly #portals = new Map<string, ClassifiedStatement>()
  /** The parameter types that each statement was last parsed with, encoded as in the Parse message. */
  readonly #types = new Map<string, Buffer>()
  /** The number of times that all of the backend's prepared statements may have been removed. */
  forgotten = 0
  /** The client has an unnamed prepared statement that it may still use. */
  unnamedLive = false

  /** Records a Parse that is about to be sent. */
  parsing(name: string, statement: ClassifiedStatement, types: Buffer): void {
    this.#overlay.set(name, statement)
    this.#types.delete(name)
    // Copy the bytes, so that they do not keep the message's whole chunk alive.
    this.#types.set(name, types.length === noTypes.length ? noTypes : Buffer.from(types))
    trim(this.#types)
    if (name === '') this.unnamedLive = true
  }

  /**
   * Records a statement for which the client has received ParseComplete, although its own backend has not parsed it
   * yet.
   */
  parsedElsewhere(name: string, statement: ClassifiedStatement, types: Buffer): void {
    this.parsing(name, statement, types)
    this.parsed(name, statement)
    this.#overlay.delete(name)
    if (name === '') this.unnamedLive = false
  }

  /** Records a ParseComplete. */
  parsed(name: string, statement: ClassifiedStatement): void {
    this.#statements.delete(name)
    this.#statements.set(name, statement)
    trim(this.#statements)
  }

  /** Forgets a statement, after its CloseComplete or after SQL that may have redefined the name. */
  forget(name: string): void {
    this.#statements.delete(name)
    this.#overlay.delete(name)
  }

  forgetAll(): void {
    this.forgotten += 1
    this.#statements.clear()
    this.#overlay.clear()
  }

  /** Clears the overlay when its round trip is complete. */
  settled(): void {
    this.#overlay.clear()
  }

  /** Records a Bind. @param statement undefined for opaque code */
  bind(portal: string, statement: ClassifiedStatement | undefined): void {
    this.#portals.delete(portal)
    if (statement) this.#portals.set(portal, statement)
    trim(this.#portals)
  }

  statement(name: string): ClassifiedStatement | undefined {
    return this.#overlay.get(name) ?? this.#statements.get(name)
  }

  /** Returns the statement and its parameter types, so that another backend can prepare it. */
  prepared(name: string): { readonly statement: ClassifiedStatement; readonly types: Buffer } | undefined {
    const statement = this.statement(name)
    const types = this.#types.get(name)
    return statement === undefined || types === undefined ? undefined : { statement, types }
  }

  /** Returns the statement if the server has parsed it and it declares no parameters. */
  withoutParameters(name: string): ClassifiedStatement | undefined {
    return this.#types.get(name) === noTypes && !this.#overlay.has(name) ? this.#statements.get(name) : undefined
  }

  portal(name: string): ClassifiedStatement | undefined {
    return this.#portals.get(name)
  }

  /** Records a Query, which destroys the unnamed statement. */
  queried(): void {
    this.unnamedLive = false
    this.#statements.delete('')
  }

  transactionEnded(): void {
    this.#portals.clear()
  }
}

function trim(map: Map<string, unknown>): void {
  if (map.size <= namesMax) return
  for (const oldest of map.keys()) {
    map.delete(oldest)
    return
  }
}
