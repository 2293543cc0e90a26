/**
 * Conflict-aware load balancing (ADR 44). Before a transaction's first statement is sent, the pool predicts which
 * tables it will write. If one of them has an affinity node, the transaction runs there. The prediction uses the
 * statement itself and the session's earlier transactions that began the same way, or otherwise those of its
 * application. Correctness never depends on the prediction.
 *
 * @module
 */
import type { ClientFrame } from '../../../login/client-input.ts'
import { parseErrorFields } from '../../../wire/pgwire/errors.ts'
import { readBind, readParse, readQuery } from '../../../wire/pgwire/messages.ts'
import type { HotTableEntry } from '../../admin/index.ts'
import type { EndpointRoutes } from '../../contract.ts'
import type { PoolKey } from '../connections/connections.ts'
import { frontend } from '../session/forward.ts'
import { WritePredictor } from './write-predictor.ts'
import type { SessionState } from '../session/state.ts'
import type { Statement } from '../session/statement.ts'
import type { PoolSettings } from '../settings.ts'
import type { Siblings } from '../siblings.ts'
import { TableAffinity } from './table-affinity.ts'
import { beginsTransaction, locksFirst, shapeOf, writtenTables } from './written-tables.ts'

/** The balancing statistics that a pool reports. */
export interface BalancingStatus {
  readonly tables: readonly HotTableEntry[]
  /** The transactions that ran on an affinity node, and the conflicts that this avoided, since the pool started. */
  readonly atHome: number
  readonly saved: number
}

interface Options {
  readonly routes: Pick<EndpointRoutes, 'kind' | 'takers' | 'conflicts'>
  readonly settings: Pick<PoolSettings, 'conflictBalancing' | 'conflictBalancingExcess'>
  readonly siblings: Siblings
}

/** The balancing state of one pool. */
export class ConflictBalancing {
  readonly affinities: TableAffinity
  readonly #options: Options
  readonly #guesses = new WeakMap<PoolKey, WritePredictor>()

  constructor(options: Options) {
    this.#options = options
    const { siblings } = options
    this.affinities = new TableAffinity(
      siblings.count > 1 ? (news) => siblings.notify('others', 'learnAffinity', news) : undefined,
    )
  }

  /**
   * True if balancing applies. It does not on a pinned endpoint, which has one node, or on a reader, which never
   * writes.
   */
  get on(): boolean {
    return this.#options.settings.conflictBalancing && this.#options.routes.kind === 'cluster'
  }

  /** Updates the affinity nodes. Call it once per second. */
  poll(): void {
    const { routes, settings } = this.#options
    if (this.on)
      this.affinities.poll(routes.conflicts(), routes.takers('zone'), settings.conflictBalancingExcess, routes.takers())
    else this.affinities.clear()
  }

  predictorFor(kind: PoolKey): WritePredictor {
    let guesses = this.#guesses.get(kind)
    if (guesses === undefined) this.#guesses.set(kind, (guesses = new WritePredictor()))
    return guesses
  }

  get status(): BalancingStatus {
    const { affinities } = this
    return { tables: affinities.report(), atHome: affinities.atHome, saved: affinities.saved }
  }
}

/** The balancing state of one session. */
export class AffinityRouter {
  readonly #balancing: ConflictBalancing
  readonly #kind: PoolKey
  readonly #guesses = new WritePredictor()
  /** If an affinity node is overloaded, sessions with a high value are turned away first. */
  readonly #lot = Math.random()
  /** The normalized first statement of the transaction. Undefined if its writes are not being tracked. */
  #shape: string | undefined
  readonly #wrote = new Set<string>()
  /**
   * True if the open transaction was already redirected to an affinity node. It is not redirected twice, even if it
   * ended up elsewhere.
   */
  #moved = false
  /** The table of the most recent conflict. */
  #lostTo: string | undefined
  /** The affinity node to which the session was routed. */
  #sentTo: number | undefined

  constructor(balancing: ConflictBalancing, kind: PoolKey) {
    this.#balancing = balancing
    this.#kind = kind
  }

  /** True if the session was routed to an affinity node. */
  get isRouted(): boolean {
    return this.#sentTo !== undefined
  }

  /**
   * Chooses a node before a transaction begins.
   * @param current the session's current node
   * @returns the node to use instead, or undefined if there is no preference
   */
  routeFirstStatement(first: ClientFrame, state: SessionState, current: number | undefined): number | undefined {
    this.#moved = false
    const { affinities } = this.#balancing
    const { database } = this.#kind
    const reading = this.#readingOfInterest(first, state)
    if (reading === undefined) return undefined
    this.#shape = reading.shape
    const guessed =
      this.#guesses.predict(this.#shape) ?? this.#balancing.predictorFor(this.#kind).predict(this.#shape) ?? []
    const wanted = affinities.affinityNodeOf(database, [...reading.tables, ...guessed], !reading.begins)
    if (wanted !== undefined && affinities.admits(wanted, this.#lot)) return (this.#sentTo = wanted)
    if (current === undefined || current !== this.#sentTo) return undefined
    // A preference for another node that cannot be met counts as no preference.
    if (wanted === current || !affinities.keeps(current, this.#lot)) {
      this.#sentTo = undefined
      return affinities.leastLoaded()
    }
    return undefined
  }

  /**
   * Chooses a node before the first real statement of a transaction that has only just begun.
   * @returns the node to use instead, or undefined if the transaction should stay
   */
  routeNextStatement(next: ClientFrame, state: SessionState, current: number): number | undefined {
    const { affinities } = this.#balancing
    const reading = this.#readingOfInterest(next, state)
    const affinityNode = reading && affinities.affinityNodeOf(this.#kind.database, reading.tables)
    if (
      affinityNode === undefined ||
      affinityNode === current ||
      this.#moved ||
      !affinities.admits(affinityNode, this.#lot)
    )
      return undefined
    this.#moved = true
    return (this.#sentTo = affinityNode)
  }

  /** Analyzes the message's SQL. Returns undefined if its writes can run on any node. */
  #readingOfInterest(frame: ClientFrame, state: SessionState): Reading | undefined {
    const { affinities, on } = this.#balancing
    const { database } = this.#kind
    if (!on) return undefined
    const isText = frame.type === frontend.query || frame.type === frontend.parse
    if (!isText && !affinities.watches(database)) return undefined
    const reading = readingOf(frame, state)
    if (isText && reading.locks) affinities.assignImmediately(database, reading.tables)
    return affinities.watches(database) ? reading : undefined
  }

  /** Records the tables that a forwarded client message writes. */
  sent(frame: ClientFrame, state: SessionState): void {
    if (this.#shape === undefined) return
    for (const table of tablesOf(frame, state)) this.#wrote.add(table)
  }

  /** Records an error from the node. A conflict error names its table, even if the SQL string does not. */
  failed(frame: Buffer): void {
    if (!this.#balancing.on) return
    const { sqlState, table } = parseErrorFields(frame.subarray(5))
    this.#lostTo = sqlState === '40001' ? table : undefined
    if (this.#lostTo !== undefined && this.#shape !== undefined) this.#wrote.add(this.#lostTo)
  }

  /**
   * Called when the error reaches the client. The table gets an affinity node, so that later writers wait for locks
   * instead of failing.
   */
  recordReportedConflict(): void {
    if (this.#lostTo !== undefined) this.#balancing.affinities.assignImmediately(this.#kind.database, [this.#lostTo])
    this.#lostTo = undefined
  }

  /** Called when the transaction has ended. */
  ended(node: number): void {
    this.#moved = false
    const balancing = this.#balancing
    if (!balancing.on) return
    balancing.affinities.ended(this.#kind.database, this.#wrote, node)
    if (this.#shape === undefined) return
    this.#guesses.learn(this.#shape, this.#wrote)
    balancing.predictorFor(this.#kind).learn(this.#shape, this.#wrote)
    this.#shape = undefined
    this.#wrote.clear()
  }
}

/** The routing information derived from a SQL string. */
interface Reading {
  readonly shape: string
  readonly tables: readonly string[]
  /** True if the statement locks the tables or their rows before writing. */
  readonly locks: boolean
  /** True if the SQL opens a transaction block. */
  readonly begins: boolean
}

const read = (text: string): Reading => ({
  shape: shapeOf(text),
  tables: writtenTables(text),
  locks: locksFirst(text),
  begins: beginsTransaction(text),
})

/** Caches of analyzed SQL. Prepared statements run many times, and SQL strings repeat too. */
const ofStatements = new WeakMap<Statement, Reading>()
const ofTexts = new Map<string, Reading>()
/** The maximum number of cached SQL strings, and their maximum length in characters. */
const [textsMax, textMax] = [1_000, 1_000]

function readingOf(frame: ClientFrame, state: SessionState): Reading {
  const statement = frame.type === frontend.bind ? statementOf(frame, state) : undefined
  const known = statement && ofStatements.get(statement)
  if (known) return known
  const text = sqlOfFrame(frame, state)
  const reading = ofTexts.get(text) ?? read(text)
  if (statement) ofStatements.set(statement, reading)
  else if (text.length <= textMax) {
    if (ofTexts.size >= textsMax) ofTexts.clear()
    ofTexts.set(text, reading)
  }
  return reading
}

/** Returns the tables that a message writes. A Parse executes nothing, so it writes none. */
const tablesOf = (frame: ClientFrame, state: SessionState): readonly string[] =>
  frame.type === frontend.query || frame.type === frontend.bind ? readingOf(frame, state).tables : []

/** Returns the message's SQL, or an empty string if it does not refer to a statement. */
export function sqlOfFrame(frame: ClientFrame, state: SessionState): string {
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
