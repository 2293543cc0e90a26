/**
 * The conditions under which a pool has sent a request to this node, and the reports that let it move a session between nodes
 * (wire/pgwire/placement.ts, ADR 88).
 *
 * Contract
 * 1. A statement that does not meet the conditions is declined before it is parsed, bound or run. If one statement of a Query is
 *    declined, none of them runs.
 * 2. The conditions apply to one request outside a transaction, and to all of a READ ONLY transaction that they have admitted. Such a
 *    transaction may also have savepoints and local settings, but nothing that could tie its session to this node.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import type { Position } from '../../../core/ids.ts'
import { declinedStates, PlacementFlag } from '../../../wire/pgwire/placement.ts'
import type { ClassifiedStatement, TransactionModes } from '../../statement/contract.ts'
import { hasCodedParameters, isStillReadOnly } from './bound-statement.ts'
import { reclassify, type ClassifyingSession } from './decode-sql.ts'
import type { BufferedOutput } from '../protocol/output-buffer.ts'
import type { SessionOptions } from './session-options.ts'
import type { Transaction, TransactionState } from './state.ts'
import type { Request } from './request.ts'

/** Implemented in core.ts. */
interface PlacedSession extends ClassifyingSession {
  readonly options: SessionOptions
  readonly state: TransactionState
  readonly work: Transaction
  readonly request: Request
  readonly out: BufferedOutput
}

/** The client sees these errors only if the pool cannot move its request. */
const hint = 'Retry the transaction.'
const mayWrite = new AllwriteError('conflict', 'the statement must run on the write node', {
  sqlState: declinedStates.mayWrite,
  hint,
})
const behind = new AllwriteError('conflict', 'this node lags behind the commits that the session must see', {
  sqlState: declinedStates.behind,
  hint,
})

/** PostgreSQL detects serialization anomalies only among the transactions of one server. */
const needsWriteNode = ({ readOnly, isolation }: TransactionModes): boolean =>
  readOnly === false || isolation === 'serializable'

const isEnd = (statement: ClassifiedStatement): boolean => statement.kind === 'commit' || statement.kind === 'rollback'

/** Returns true if a statement reads no data, and leaves no new state in the session after its transaction. */
function isConfinedToBlock(statement: ClassifiedStatement): boolean {
  if (statement.kind === 'write') return statement.deallocate !== undefined
  if (statement.kind === 'guard_setting') return statement.action === 'show' || statement.local
  if (statement.kind === 'setting')
    return statement.action === 'show' || (statement.scope === 'transaction' && statement.name !== 'seed')
  return confinedKinds.has(statement.kind)
}

const confinedKinds: ReadonlySet<ClassifiedStatement['kind']> = new Set([
  'empty',
  'invalid',
  'refused',
  'begin',
  'savepoint',
  'release',
  'rollback_to',
] as const)

export class RequestPlacement {
  readonly #core: PlacedSession
  /** True from the admission of a BEGIN READ ONLY to the end of its transaction. */
  #inReadOnlyBlock = false
  /** The position that the pool has last been sent. Undefined unless the pool has asked for reports. */
  #reported: number | undefined
  /** The backend's CPU time before the transaction, if the pool has asked for its cost. */
  #cpuBeforeMs: number | undefined

  constructor(core: PlacedSession) {
    this.#core = core
  }

  /** Adds conditions for the next request, or for the rest of the running one. */
  expect(flags: number): void {
    this.#core.request.placementFlags |= this.#core.state === 'idle' ? flags : 0
    this.#reported ??= -1
    if ((flags & PlacementFlag.measures) !== 0) this.#cpuBeforeMs = this.#core.options.backendCpuMs?.()
  }

  /** True if the next request may be declined. */
  get isConditional(): boolean {
    return (
      this.#core.request.isBehind ||
      this.#inReadOnlyBlock ||
      (this.#core.request.placementFlags & PlacementFlag.onlyReads) !== 0
    )
  }

  /** Makes the next request be declined because the node lags. Returns false if the pool cannot move it. */
  declineAsBehind(): boolean {
    return (this.#core.request.isBehind = (this.#core.request.placementFlags & PlacementFlag.mayMove) !== 0)
  }

  /**
   * Returns the error with which the statements are declined, if they are.
   * @param statements all those of a Query, or one of a batch. Undefined stands for unknown code.
   */
  declines(statements: readonly (ClassifiedStatement | undefined)[]): AllwriteError | undefined {
    if (!this.isConditional) return undefined
    if (this.#core.request.isBehind) return behind
    if (this.#failsAnyway(statements[0])) return undefined
    if (this.#inReadOnlyBlock)
      return this.#changesMode(statements, this.#core.work) || this.#leavesBlock(statements) ? mayWrite : undefined
    const [first, ...rest] = statements
    if (first?.kind !== 'begin') return statements.every((one) => this.#runsAnywhere(one)) ? undefined : mayWrite
    if (
      first.modes.readOnly !== true ||
      needsWriteNode(first.modes) ||
      this.#leavesBlock(rest) ||
      this.#changesMode(rest)
    )
      return mayWrite
    this.#inReadOnlyBlock = true
    return undefined
  }

  /** In a failed transaction, the server rejects the statement (25P02) and skips the rest of the request. */
  #failsAnyway(first: ClassifiedStatement | undefined): boolean {
    const { state, work } = this.#core
    if (state !== 'failed' || work.pendingConflict !== undefined) return false
    return first === undefined || !(isEnd(first) || first.kind === 'rollback_to' || first.kind === 'empty')
  }

  #leavesBlock(statements: readonly (ClassifiedStatement | undefined)[]): boolean {
    for (const one of statements) {
      if (one !== undefined && isEnd(one)) this.#core.request.endsBlock = true
      else if (!(this.#core.request.endsBlock ? this.#runsAnywhere(one) : this.#runsInBlock(one))) return true
    }
    return false
  }

  /** A transaction may ask which node runs it. */
  #runsInBlock(statement: ClassifiedStatement | undefined): boolean {
    if (statement === undefined || hasCodedParameters(this.#core, statement)) return false
    return isConfinedToBlock(statement) || this.#runsAnywhere(statement, 'number')
  }

  #runsAnywhere(statement: ClassifiedStatement | undefined, allowed?: 'number'): boolean {
    if (statement?.kind !== 'readOnly' || !isStillReadOnly(this.#core, statement)) return false
    // Since a statement was prepared, one of its names may have come to mean another relation.
    return [statement, ...reclassify(this.#core, statement)].every(
      (one) => one.kind === 'readOnly' && (one.readsNodeState ?? allowed) === allowed,
    )
  }

  #changesMode(statements: readonly (ClassifiedStatement | undefined)[], work?: Transaction): boolean {
    if (this.#core.state === 'failed' || (this.#core.state === 'explicit' && work?.early !== undefined)) return false
    return statements.some(
      (one) => (one?.kind === 'setting' || one?.kind === 'begin') && needsWriteNode(one.modes ?? {}),
    )
  }

  requestEnded(): void {
    if (this.#core.state === 'idle') this.#inReadOnlyBlock = false
  }

  /** Called before the ReadyForQuery that ends a transaction. */
  reportTransactionEnd(): void {
    if (this.#reported === undefined) return
    if (this.#cpuBeforeMs !== undefined) {
      this.#core.out.report({ cpuMs: Math.max(0, (this.#core.options.backendCpuMs?.() ?? 0) - this.#cpuBeforeMs) })
      this.#cpuBeforeMs = undefined
    }
    const visible = this.#core.options.nodeApi.visible()
    if (visible <= this.#reported) return
    this.#reported = visible
    this.#core.out.report({ visible })
  }

  /** Records a position that the pool has been sent with a commit. */
  reported(position: Position): void {
    if (this.#reported !== undefined && position > this.#reported) this.#reported = position
  }
}
