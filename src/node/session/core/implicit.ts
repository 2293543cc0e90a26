/**
 * PostgreSQL's rules for the implicit transaction, which spans the statements of one Query or the messages up to a Sync
 * (postgres.c), as a pure step function. All protocol paths follow it (ADR 99).
 *
 * The server's own implicit transaction is read-only (RULES 4), and ends with each round trip. If the client's must write
 * or last longer, the agent sends a BEGIN. The server then sees a transaction block, so the agent must apply the rules
 * that depend on whether the client is in one.
 *
 * @module
 */
import { unreachable } from '../../../core/errors.ts'
import type { ClassifiedStatement } from '../../statement/contract.ts'
import { ownCommitOf, type Plan } from '../../statement/plan.ts'

export interface ImplicitTransaction {
  /**
   * Whether the next statement runs in an implicit transaction block, in which VACUUM fails and LOCK TABLE works.
   * `pipelined`: it follows an Execute in the same round trip, so the server knows that. `split`: the server does not.
   */
  readonly block: 'none' | 'pipelined' | 'split'
  /** True if the agent must open the transaction, or has opened it. */
  readonly needsBegin: boolean
  readonly hasPortal: boolean
  /** The statement that has been parsed, bound or described, which may have taken the snapshot. */
  readonly analyzed: ClassifiedStatement | 'several' | undefined
}

export type ImplicitEvent =
  /** A Parse, a Bind or a Describe of a statement. Undefined stands for unknown code. */
  | { readonly kind: 'analyze' | 'bind'; readonly statement: ClassifiedStatement | undefined }
  /** A statement is about to run, or its Execute message has been handled. */
  | { readonly kind: 'statement' | 'executed'; readonly plan: Plan }
  /** The next statement belongs to a Query or a FunctionCall. */
  | { readonly kind: 'query'; readonly hasSeveral: boolean }
  /** `flush`: a round trip ends before the client's Sync. `end`: a Sync, an error, BEGIN, COMMIT or ROLLBACK. */
  | { readonly kind: 'flush' | 'end' }

export const noTransaction: ImplicitTransaction = {
  block: 'none',
  needsBegin: false,
  hasPortal: false,
  analyzed: undefined,
}

export function step(state: ImplicitTransaction, event: ImplicitEvent): ImplicitTransaction {
  const { block, needsBegin, hasPortal, analyzed } = state
  switch (event.kind) {
    case 'analyze':
    case 'bind': {
      const { kind, statement } = event
      const isOnly = statement !== undefined && (analyzed ?? statement) === statement
      return { block, needsBegin, hasPortal: hasPortal || kind === 'bind', analyzed: isOnly ? statement : 'several' }
    }
    case 'statement':
      return needsBegin || !requiresBegin(state, event.plan) ? state : { ...state, needsBegin: true }
    case 'executed':
      return afterExecute(state, event.plan)
    case 'query':
      if (block === 'none' && !event.hasSeveral) return state
      return { ...noTransaction, block: 'split', needsBegin: needsBegin || block === 'pipelined' }
    case 'flush':
      return { ...state, needsBegin: needsBegin || hasPortal }
    case 'end':
      return noTransaction
    default:
      return unreachable(event)
  }
}

/** Returns true if the statement cannot run in the server's own implicit transaction. */
export function requiresBegin({ block, analyzed }: ImplicitTransaction, plan: Plan): boolean {
  // Transaction control adopts or ends the transaction of the earlier messages, which must not have the guard's mode.
  if (plan.kind === 'begin' || plan.kind === 'end') return analyzed !== undefined && analyzed !== plan.statement
  if (ownCommitOf(plan) !== undefined) return block !== 'none'
  return plan.opensImplicit || block === 'split'
}

function afterExecute(state: ImplicitTransaction, plan: Plan): ImplicitTransaction {
  // The server responds to an empty statement before it looks at the transaction.
  if (plan.statement?.kind === 'empty')
    return state.analyzed === plan.statement ? { ...state, hasPortal: false, analyzed: undefined } : state
  const commits = plan.kind === 'outside' || !state.needsBegin ? ownCommitOf(plan) : undefined
  if (plan.kind === 'begin' || plan.kind === 'end' || commits === 'atEnd') return noTransaction
  // A command that commits internally leaves a new transaction open, which the rest of the batch shares.
  if (commits === 'internally') return { ...noTransaction, block: 'split' }
  return state.block === 'none' ? { ...state, block: 'pipelined' } : state
}

/** Returns true if the end of a Query commits. One with a single statement leaves the block of earlier Executes open. */
export const endsWithQuery = ({ block }: ImplicitTransaction, hasSeveral: boolean): boolean =>
  hasSeveral || block === 'none'

/** Returns true if the statement works only outside any transaction block, including the agent's. */
export const forbidsBlock = (plan: Plan): boolean =>
  plan.kind === 'procedure' || (plan.kind === 'run' && ownCommitOf(plan) !== undefined)

/** Returns the name of the command if PostgreSQL warns that it has no effect outside a transaction block. */
export function ineffectiveCommandOf({ block }: ImplicitTransaction, { statement }: Plan): string | undefined {
  if (block !== 'none' || (statement?.kind !== 'setting' && statement?.kind !== 'guard_setting')) return undefined
  if (statement.action === 'transaction') return 'SET TRANSACTION'
  if (statement.action === 'constraints') return 'SET CONSTRAINTS'
  return statement.local ? 'SET LOCAL' : undefined
}
