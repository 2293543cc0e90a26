/**
 * Maps the names of a client's prepared statements and portals to their classified statements. An unknown name (created
 * by SQL or by a function) is treated as opaque code.
 *
 * A statement's name is recorded when the server sends ParseComplete, in order. A batch sees its own Parse messages
 * immediately through the overlay. That is safe because the server skips the rest of the batch if one of them fails.
 *
 * @module
 */
import type { ClassifiedStatement, WriteStatement } from '../../statement/contract.ts'

/** The maximum number of names of each kind. Beyond it, an old name is forgotten and treated as opaque code. */
const namesMax = 10_000

/** The server ignores the bytes of a name beyond this length (NAMEDATALEN - 1). */
const nameBytesMax = 63

/** A list of parameter types begins with their count. */
const countBytes = 2

const keyOf = (name: string): string => (name.length > nameBytesMax ? name.slice(0, nameBytesMax) : name)

/** A map that compares names as the server does. */
class NameMap<Value> extends Map<string, Value> {
  override get(name: string): Value | undefined {
    return super.get(keyOf(name))
  }

  override has(name: string): boolean {
    return super.has(keyOf(name))
  }

  override set(name: string, value: Value): this {
    return super.set(keyOf(name), value)
  }

  override delete(name: string): boolean {
    return super.delete(keyOf(name))
  }
}

const preparableTags: ReadonlySet<string> = new Set(['SELECT', 'INSERT', 'UPDATE', 'DELETE', 'MERGE'])

/** Returns true if the statement also runs correctly as opaque code, which is planned for what PREPARE accepts. */
const mayBeOpaque = (statement: ClassifiedStatement): boolean =>
  statement.kind === 'readOnly' ||
  (statement.kind === 'write' &&
    preparableTags.has(statement.tag) &&
    !statement.ddl &&
    statement.shownTag === undefined &&
    statement.notice === undefined)

/** The types that the server has fixed for a prepared statement. */
export interface StatementDescription {
  /** Encoded as in a Parse message. */
  readonly parameters: Buffer
  /** The names and types of the result's columns. */
  readonly columns: string
}

export interface UnnamedStatement {
  readonly statement: ClassifiedStatement
  /** The Parse that creates it on a backend. */
  readonly message: Buffer
  /** The parameter types that the client has declared. */
  readonly types: Buffer
}

export class StatementNames {
  readonly #statements = new NameMap<ClassifiedStatement>()
  readonly #overlay = new NameMap<ClassifiedStatement>()
  /** The last PREPARE command of each name. */
  readonly #commands = new NameMap<WriteStatement>()
  readonly #portals = new NameMap<ClassifiedStatement>()
  /** Whether the last Parse of each statement has declared parameter types. */
  readonly #declaresTypes = new NameMap<boolean>()
  readonly #descriptions = new NameMap<StatementDescription>()
  /** The statements that were parsed under the session's current settings (wire/pgwire/parse-settings.ts). */
  readonly #current = new NameMap<true>()
  /** The number of times that all of the backend's prepared statements may have been removed. */
  forgotten = 0
  /** The client has an unnamed prepared statement that it may still use. */
  unnamedLive = false
  /** True if the client has bound the unnamed portal in this transaction, even to a statement that is unknown here. */
  hasUnnamedPortal = false
  /**
   * The unnamed statement that exists according to the responses that the client has received. The backend may have another
   * one, because the agent answers some messages itself, and discards the responses of an aborted transaction.
   */
  unnamed: UnnamedStatement | undefined
  /**
   * True if the backend lacks that statement, for example because only a batch has run it. Parse waits for table locks, so the
   * client's own backend receives it only when the client uses that statement again.
   */
  isUnnamedDeferred = false

  /** Records a Parse that is about to be sent. @param hasSessionSettings false if its transaction may have changed a setting */
  parsing(name: string, statement: ClassifiedStatement, types: Buffer, hasSessionSettings = false): void {
    if (hasSessionSettings) trim(this.#current.set(name, true))
    else this.#current.delete(name)
    this.#overlay.set(name, statement)
    this.#descriptions.delete(name)
    this.#declaresTypes.delete(name)
    this.#declaresTypes.set(name, types.length !== countBytes)
    trim(this.#declaresTypes)
    if (name === '') this.unnamedLive = true
  }

  parseSettingsChanged(): void {
    this.#current.clear()
  }

  /** Returns true if a new Parse would give the statement's literals the same meaning. */
  hasCurrentSettings(name: string): boolean {
    return this.#current.has(name)
  }

  /** Records that both the client and the backend have this unnamed statement. */
  parsedUnnamed(unnamed: UnnamedStatement): void {
    this.parsed('', unnamed.statement)
    this.unnamed = unnamed
    this.isUnnamedDeferred = false
  }

  /** Records the client's unnamed statement, or that it has none, whatever the backend has. */
  deferUnnamed(unnamed: UnnamedStatement | undefined): void {
    this.forget('')
    if (unnamed) {
      this.parsing('', unnamed.statement, unnamed.types)
      this.parsedUnnamed(unnamed)
      this.#overlay.delete('')
      this.isUnnamedDeferred = true
    }
    this.unnamedLive = false
  }

  /** Records a ParseComplete. */
  parsed(name: string, statement: ClassifiedStatement): void {
    this.#statements.delete(name)
    this.#statements.set(name, statement)
    trim(this.#statements, mayBeOpaque)
  }

  /** Records a PREPARE command that has succeeded. */
  prepared(name: string, command: WriteStatement): void {
    trim(this.#commands.set(name, command))
  }

  /** Returns the PREPARE command whose statement an EXECUTE of this name runs, if it is known. */
  commandOf(name: string): WriteStatement | undefined {
    return this.statement(name) ? undefined : this.#commands.get(name)
  }

  /** Forgets a statement that the client has closed, or is replacing. */
  forget(name: string): void {
    if (name === '') {
      this.unnamed = undefined
      this.isUnnamedDeferred = false
    }
    this.#descriptions.delete(name)
    this.#statements.delete(name)
    this.#overlay.delete(name)
  }

  /**
   * Forgets the statements that SQL deallocates or redefines.
   * @param name undefined for all named statements
   * @param hasSucceeded false if the SQL is yet to run. If it fails, the statements remain on the server, so only those
   * that may run as opaque code are forgotten.
   */
  deallocate(name: string | undefined, hasSucceeded: boolean): void {
    if (name === undefined) this.forgotten += 1
    for (const one of name === undefined ? this.#statements.keys() : [name]) {
      const statement = this.#statements.get(one)
      if (statement && one !== '' && (hasSucceeded || mayBeOpaque(statement))) this.#statements.delete(one)
    }
    // The overlay has only Parse messages that were sent with or before the SQL. Their ParseComplete records them.
    if (name === undefined) this.#overlay.clear()
    else this.#overlay.delete(name)
  }

  /** Clears the overlay when its round trip is complete. */
  settled(): void {
    this.#overlay.clear()
  }

  /** Records a Bind. @param statement undefined for opaque code */
  bind(portal: string, statement: ClassifiedStatement | undefined): void {
    this.hasUnnamedPortal ||= portal === ''
    this.#portals.delete(portal)
    if (statement) this.#portals.set(portal, statement)
    trim(this.#portals, mayBeOpaque)
  }

  statement(name: string): ClassifiedStatement | undefined {
    return this.#overlay.get(name) ?? this.#statements.get(name)
  }

  /** Records the server's description, which holds until the name is parsed again. */
  described(name: string, description: StatementDescription): void {
    this.#descriptions.set(name, description)
    trim(this.#descriptions)
  }

  description(name: string): StatementDescription | undefined {
    return this.#descriptions.get(name)
  }

  /** Returns the statement if the server has parsed it and it declares no parameters. */
  withoutParameters(name: string): ClassifiedStatement | undefined {
    return this.#declaresTypes.get(name) === false && !this.#overlay.has(name) ? this.#statements.get(name) : undefined
  }

  portal(name: string): ClassifiedStatement | undefined {
    return this.#portals.get(name)
  }

  /** Records a Query, which destroys the unnamed statement. */
  queried(): void {
    this.deferUnnamed(undefined)
  }

  transactionEnded(): void {
    this.#portals.clear()
    this.hasUnnamedPortal = false
  }
}

/** If the map is too large, removes its oldest expendable entry, or otherwise its oldest. */
function trim<Value>(map: Map<string, Value>, isExpendable: (value: Value) => boolean = () => true): void {
  if (map.size <= namesMax) return
  let [victim = ''] = map.keys()
  for (const [name, value] of map) {
    if (!isExpendable(value)) continue
    victim = name
    break
  }
  map.delete(victim)
}
