/**
 * Balancing that knows conflicts (ADR 44): before a transaction's first statement is sent it is guessed what it will write, and where that
 * has a home it goes there. A guess comes from the statement itself, from what the session's transactions wrote that began alike, else
 * from those of its application. What becomes of the transaction never depends on it.
 *
 * @module
 */
import type { ClientFrame } from '../../login/client-input.ts'
import { parseErrorFields } from '../../wire/pgwire/errors.ts'
import { readBind, readParse, readQuery } from '../../wire/pgwire/messages.ts'
import type { HotTableEntry } from '../admin/index.ts'
import type { EndpointRoutes } from '../contract.ts'
import type { Kind } from './connections.ts'
import { frontend } from './forward.ts'
import { Guesses } from './guesses.ts'
import type { SessionState, Statement } from './session-state.ts'
import type { PoolSettings } from './settings.ts'
import { TableHomes } from './table-homes.ts'
import { locksFirst, shapeOf, writtenTables } from './written-tables.ts'

/** What a pool shows of it. */
export interface BalancingStatus {
  readonly tables: readonly HotTableEntry[]
  /** Since the pool began: transactions that ran at their table's home, and what was saved by that. */
  readonly atHome: number
  readonly saved: number
}

interface Options {
  readonly routes: Pick<EndpointRoutes, 'kind' | 'takers' | 'conflicts'>
  readonly settings: Pick<PoolSettings, 'conflictBalancing' | 'conflictBalancingExcess'>
}

/** Of one pool. */
export class ConflictBalancing {
  readonly homes = new TableHomes()
  readonly #options: Options
  readonly #guesses = new WeakMap<Kind, Guesses>()

  constructor(options: Options) {
    this.#options = options
  }

  /** A pinned endpoint has one node, a reader's transactions write nothing. */
  get on(): boolean {
    return this.#options.settings.conflictBalancing && this.#options.routes.kind === 'cluster'
  }

  /** To be called each second. */
  look(): void {
    const { routes, settings } = this.#options
    if (this.on) this.homes.look(routes.conflicts(), routes.takers(), settings.conflictBalancingExcess)
    else this.homes.clear()
  }

  guessesOf(kind: Kind): Guesses {
    let guesses = this.#guesses.get(kind)
    if (guesses === undefined) this.#guesses.set(kind, (guesses = new Guesses()))
    return guesses
  }

  get status(): BalancingStatus {
    const { homes } = this
    return { tables: homes.report(), atHome: homes.atHome, saved: homes.saved }
  }
}

/** Of one session. */
export class Steering {
  readonly #balancing: ConflictBalancing
  readonly #kind: Kind
  readonly #guesses = new Guesses()
  /** Where too many would go, those with a high one give way. */
  readonly #lot = Math.random()
  /** How the transaction began; undefined: nobody wants to know what it writes. */
  #shape: string | undefined
  readonly #wrote = new Set<string>()
  /** Its transaction was sent to a home once it had begun: not again, wherever it has come to. */
  #moved = false
  /** Of the conflict that came last. */
  #lostTo: string | undefined
  /** The node that it was sent to for a table's sake. */
  #sentTo: number | undefined

  constructor(balancing: ConflictBalancing, kind: Kind) {
    this.#balancing = balancing
    this.#kind = kind
  }

  /** The session is where it is for a table's sake. */
  get steers(): boolean {
    return this.#sentTo !== undefined
  }

  /**
   * Before a transaction begins.
   * @param current the node where the session is
   * @returns the node where it should be instead; undefined: it is as good anywhere
   */
  begins(first: ClientFrame, state: SessionState, current: number | undefined): number | undefined {
    this.#moved = false
    const { homes } = this.#balancing
    const { database } = this.#kind
    const reading = this.#readingOfInterest(first, state)
    if (reading === undefined) return undefined
    this.#shape = reading.shape
    const guessed = this.#guesses.of(this.#shape) ?? this.#balancing.guessesOf(this.#kind).of(this.#shape) ?? []
    const wanted = homes.homeOf(database, [...reading.tables, ...guessed])
    if (wanted !== undefined && homes.admits(wanted, this.#lot)) return (this.#sentTo = wanted)
    if (current === undefined || current !== this.#sentTo) return undefined
    // A wish for another node that can't be met is none.
    if (wanted === current || !homes.keeps(current, this.#lot)) {
      this.#sentTo = undefined
      return homes.leastLoaded()
    }
    return undefined
  }

  /**
   * Before the first statement of a transaction that has only begun.
   * @returns the node where it should be instead; undefined: it is right where it is
   */
  continues(next: ClientFrame, state: SessionState, current: number): number | undefined {
    const { homes } = this.#balancing
    const reading = this.#readingOfInterest(next, state)
    const home = reading && homes.homeOf(this.#kind.database, reading.tables)
    if (home === undefined || home === current || this.#moved || !homes.admits(home, this.#lot)) return undefined
    this.#moved = true
    return (this.#sentTo = home)
  }

  /** Undefined: whatever it writes may be written anywhere. */
  #readingOfInterest(frame: ClientFrame, state: SessionState): Reading | undefined {
    const { homes, on } = this.#balancing
    const { database } = this.#kind
    if (!on) return undefined
    const isText = frame.type === frontend.query || frame.type === frontend.parse
    if (!isText && !homes.watches(database)) return undefined
    const reading = readingOf(frame, state)
    if (isText && reading.locks) homes.hold(database, reading.tables)
    return homes.watches(database) ? reading : undefined
  }

  /** The client's message is on its way. */
  sent(frame: ClientFrame, state: SessionState): void {
    if (this.#shape === undefined) return
    for (const table of tablesOf(frame, state)) this.#wrote.add(table)
  }

  /** An error of the node's: a conflict names its table, whatever wrote it. */
  failed(frame: Buffer): void {
    if (!this.#balancing.on) return
    const { sqlState, table } = parseErrorFields(frame.subarray(5))
    this.#lostTo = sqlState === '40001' ? table : undefined
    if (this.#lostTo !== undefined && this.#shape !== undefined) this.#wrote.add(this.#lostTo)
  }

  /** The client hears of it: the next ones are to wait instead. */
  told(): void {
    if (this.#lostTo !== undefined) this.#balancing.homes.hold(this.#kind.database, [this.#lostTo])
    this.#lostTo = undefined
  }

  /** The transaction is over. */
  ended(node: number): void {
    this.#moved = false
    const balancing = this.#balancing
    if (!balancing.on) return
    balancing.homes.ended(this.#kind.database, this.#wrote, node)
    if (this.#shape === undefined) return
    this.#guesses.learn(this.#shape, this.#wrote)
    balancing.guessesOf(this.#kind).learn(this.#shape, this.#wrote)
    this.#shape = undefined
    this.#wrote.clear()
  }
}

/** What a text says of where it should run. */
interface Reading {
  readonly shape: string
  readonly tables: readonly string[]
  /** It locks them before it writes. */
  readonly locks: boolean
}

const read = (text: string): Reading => ({
  shape: shapeOf(text),
  tables: writtenTables(text),
  locks: locksFirst(text),
})

/** Statements are prepared once and run many times; texts come again as well. */
const ofStatements = new WeakMap<Statement, Reading>()
const ofTexts = new Map<string, Reading>()
/** Texts that are remembered, and how long they may be, characters. */
const [textsMax, textMax] = [1_000, 1_000]

function readingOf(frame: ClientFrame, state: SessionState): Reading {
  const statement = frame.type === frontend.bind ? statementOf(frame, state) : undefined
  const known = statement && ofStatements.get(statement)
  if (known) return known
  const text = textOf(frame, state)
  const reading = ofTexts.get(text) ?? read(text)
  if (statement) ofStatements.set(statement, reading)
  else if (text.length <= textMax) {
    if (ofTexts.size >= textsMax) ofTexts.clear()
    ofTexts.set(text, reading)
  }
  return reading
}

/** Of a Parse nothing runs yet. */
const tablesOf = (frame: ClientFrame, state: SessionState): readonly string[] =>
  frame.type === frontend.query || frame.type === frontend.bind ? readingOf(frame, state).tables : []

/** Of a message that names no statement: empty. */
export function textOf(frame: ClientFrame, state: SessionState): string {
  if (frame.type === frontend.query) return readQuery(frame.bytes).toString()
  if (frame.type === frontend.parse) return readParse(frame.bytes).sql.toString()
  const statement = frame.type === frontend.bind ? statementOf(frame, state) : undefined
  return statement === undefined ? '' : textOfStatement(statement)
}

function statementOf({ bytes }: ClientFrame, state: SessionState): Statement | undefined {
  const { statement: name } = readBind(bytes)
  return name === '' ? state.unnamed : state.statements.get(name)
}

const textOfStatement = ({ body }: Statement): string => body.toString('utf8', 0, body.indexOf(0))
