/**
 * Builds the plan that a session follows for a statement. The plan is a pure function of the classification, and is the
 * same for the simple and the extended protocol. session/transaction/executor.ts executes it.
 *
 * @module
 */
import { AllwriteError, unreachable } from '../../core/errors.ts'
import type { SessionChange } from '../../wire/pgwire/report.ts'
import type {
  BeginStatement,
  ClassifiedStatement,
  ConcurrentStatement,
  EndStatement,
  GuardSettingStatement,
  ReadOnlyStatement,
  LocalStatement,
  SavepointStatement,
  SettingStatement,
  WriteStatement,
} from './contract.ts'
import { mayReadAccessMode, guardName, requestedGuardValue } from './settings/read-only-guard.ts'
import { consistencyName } from './settings/allwrite-settings.ts'

/**
 * The effects that a statement may have besides changing rows: on its session, or on the checks needed when its
 * transaction ends.
 */
export interface Changes {
  /** The statement may make writes that are not visible to logical decoding. */
  readonly mayHaveUndecodedWrites?: boolean
  /** The statement may lock rows or tables that it does not write. */
  readonly mayLock?: boolean
  readonly schema?: boolean
  /** The statement changes the schema and fires the server's event triggers. */
  readonly ddl?: boolean
  /** The statement changes session state. That change is lost if the transaction is applied from the journal. */
  readonly sessionState?: boolean
  /** The statement may create temporary objects. */
  readonly temporary?: boolean
  readonly discards?: 'all' | 'plans' | 'temp' | 'sequences'
  /** The statement may change `allwrite.consistency` or the default isolation level. */
  readonly consistency?: boolean
  /** The statement may change `session_replication_role`. */
  readonly replicaRole?: boolean
  /** The prepared statements whose meaning may change. */
  readonly forgets?: { readonly name?: string }
  /**
   * The session state that may outlast the transaction. A pool is told, because it lends the connection to other clients.
   */
  readonly outlasts?: SessionChange | undefined
}

/**
 * How a statement affects or reads the client's `default_transaction_read_only`, which the session emulates
 * (session/transaction/read-only-setting.ts).
 */
export type ReadOnlySettingEffect =
  | { readonly kind: 'set'; readonly value: boolean | undefined; readonly local: boolean }
  /** The statement may read the setting, or run code that changes it. The backend must have the client's value meanwhile. */
  | { readonly kind: 'use' }

interface Common {
  /** Undefined for unknown code: a prepared statement or cursor that was created through SQL. */
  readonly statement: ClassifiedStatement | undefined
  /**
   * If the client has no open transaction, the statement runs in an implicit one. False if it cannot write or must run
   * outside a transaction.
   */
  readonly opensImplicit: boolean
  /** The statement can be retried transparently after a rollback. */
  readonly repeatable: boolean
  readonly changes: Changes | undefined
  readonly readOnlyEffect: ReadOnlySettingEffect | undefined
}

/** The server runs the statement directly. */
export interface RunPlan extends Common {
  readonly kind: 'run'
  /**
   * Work that must follow in the same transaction, because no event trigger does it. `journal`: journal the SQL.
   * `restarts`: assign new ranges to the restarted sequences.
   */
  readonly followUp: 'journal' | 'restarts' | 'prepared' | undefined
  /**
   * PostgreSQL accepts the statement only in an explicit transaction, or after another statement of an implicit one.
   */
  readonly needsBlock: boolean
}

/** The server runs the statement directly, and the client sends the rows. */
export interface CopyPlan extends Common {
  readonly kind: 'copy'
}

/** A CALL or DO that commits or rolls back if it runs outside a transaction block. */
export interface ProcedurePlan extends Common {
  readonly kind: 'procedure'
  readonly statement: WriteStatement
}

export interface BeginPlan extends Common {
  readonly kind: 'begin'
  readonly statement: BeginStatement
}

export interface EndPlan extends Common {
  readonly kind: 'end'
  readonly statement: EndStatement
}

/** A savepoint command, which is allowed only in an explicit transaction. */
export interface SavepointPlan extends Common {
  readonly kind: 'savepoint'
  readonly statement: SavepointStatement
  /** The command's name in PostgreSQL's error messages. */
  readonly command: string
}

/** An index, database or subscription command that runs in several steps, outside the client's transactions. */
export interface NonTransactionalPlan extends Common {
  readonly kind: 'outside'
  readonly statement: ConcurrentStatement
}

/** SQL that the agent cannot parse. The server parses it to produce its own error, but never runs it. */
export interface ParseOnlyPlan extends Common {
  readonly kind: 'prove'
}

/** A statement that is rejected with an error and never runs. */
export interface RejectPlan extends Common {
  readonly kind: 'refuse'
  readonly error: AllwriteError
}

export type Plan =
  | RunPlan
  | CopyPlan
  | ProcedurePlan
  | BeginPlan
  | EndPlan
  | SavepointPlan
  | NonTransactionalPlan
  | ParseOnlyPlan
  | RejectPlan

/**
 * Builds a {@link RunPlan}. All of these objects have the same fields in the same order, because they are read for
 * every statement.
 */
const run = (
  statement: ClassifiedStatement | undefined,
  needs: Pick<RunPlan, 'opensImplicit' | 'repeatable'>,
  changes?: Changes,
  readOnlyEffect?: ReadOnlySettingEffect,
  followUp?: RunPlan['followUp'],
  needsBlock = false,
): RunPlan => ({
  kind: 'run',
  statement,
  opensImplicit: needs.opensImplicit,
  repeatable: needs.repeatable,
  changes,
  readOnlyEffect,
  followUp,
  needsBlock,
})

const free = { opensImplicit: false, repeatable: true } as const
/** For statements with effects that a rollback does not undo. */
const once = { opensImplicit: false, repeatable: false } as const
const wrapped = { opensImplicit: true, repeatable: true } as const
const wrappedOnce = { opensImplicit: true, repeatable: false } as const
const nothing = { changes: undefined, readOnlyEffect: undefined } as const
const usesReadOnly: ReadOnlySettingEffect = { kind: 'use' }

/** The plan for code that was not classified. */
export const opaquePlan: Plan = run(
  undefined,
  wrappedOnce,
  {
    mayHaveUndecodedWrites: true,
    mayLock: true,
    sessionState: true,
    temporary: true,
    outlasts: 'code',
  },
  usesReadOnly,
)

/** The plan for a function that may write catalogs, but locks no rows and leaves no session state. */
export const catalogWritePlan: Plan = run(undefined, wrappedOnce, { mayHaveUndecodedWrites: true })

/** Returns the plan for a statement, or for unknown code if `statement` is undefined. */
export function planOf(statement: ClassifiedStatement | undefined): Plan {
  switch (statement?.kind) {
    case undefined:
      return opaquePlan
    case 'empty':
      return run(statement, free)
    case 'readOnly': {
      const readOnlyEffect = readOnlyEffectOfQuery(statement)
      return run(statement, readOnlyEffect ? wrapped : free, undefined, readOnlyEffect)
    }
    case 'write':
      return planOfWrite(statement)
    case 'setting':
      // SHOW ALL, and SET … FROM CURRENT of the guard.
      if ((statement.action === 'show' && statement.name === 'all') || statement.name === guardName)
        return run(statement, wrapped, changesOfSetting(statement), usesReadOnly)
      return run(
        statement,
        // In the server's own transaction, READ WRITE would bypass the guard.
        setsAccessMode({ statement }) ? wrappedOnce : once,
        changesOfSetting(statement),
        statement.action === 'reset_all' ? resetReadOnly : undefined,
      )
    case 'guard_setting':
      return planOfGuard(statement)
    case 'local':
      if (isMaintenance(statement)) return run(statement, free, changesOfLocal(statement))
      return run(statement, once, changesOfLocal(statement), statement.discard === 'all' ? resetReadOnly : undefined)
    case 'journaled':
      return run(
        statement,
        wrapped,
        { mayHaveUndecodedWrites: true, schema: true, outlasts: 'code' },
        undefined,
        'journal',
      )
    case 'copy_in':
      // Nothing is known about the table, so assume that it has triggers.
      return {
        kind: 'copy',
        statement,
        ...wrappedOnce,
        changes: { mayHaveUndecodedWrites: true, mayLock: true, outlasts: 'code' },
        readOnlyEffect: undefined,
      }
    case 'begin':
      return { kind: 'begin', statement, ...wrappedOnce, ...nothing }
    case 'commit':
    case 'rollback':
      return { kind: 'end', statement, ...wrappedOnce, ...nothing }
    case 'savepoint':
    case 'release':
    case 'rollback_to':
      return { kind: 'savepoint', statement, ...once, ...nothing, command: savepointCommands[statement.kind] }
    case 'concurrently':
      return { kind: 'outside', statement, ...wrappedOnce, changes: { outlasts: 'code' }, readOnlyEffect: undefined }
    case 'invalid':
      return { kind: 'prove', statement, ...wrappedOnce, ...nothing }
    case 'refused': {
      const { message, sqlState, detail, hint } = statement
      const error = new AllwriteError('unsupported', message, { sqlState, detail, hint })
      return { kind: 'refuse', statement, ...wrappedOnce, ...nothing, error }
    }
    default:
      return unreachable(statement)
  }
}

/**
 * Returns true for maintenance commands, which can always be retried and may block other nodes' writes (VACUUM FULL,
 * CLUSTER).
 */
export const isMaintenance = (statement: ClassifiedStatement | undefined): boolean =>
  statement?.kind === 'local' && ['VACUUM', 'CLUSTER', 'ANALYZE'].includes(statement.tag)

export const setsAccessMode = ({ statement }: Pick<Plan, 'statement'>): boolean =>
  statement?.kind === 'setting' &&
  (statement.modes?.readOnly !== undefined || statement.name === 'transaction_read_only')

const savepointCommands = {
  savepoint: 'SAVEPOINT',
  release: 'RELEASE SAVEPOINT',
  rollback_to: 'ROLLBACK TO SAVEPOINT',
} as const

const mentionsReplicaRole = (text: string): boolean => /session_replication_role/i.test(text)

const resetReadOnly: ReadOnlySettingEffect = { kind: 'set', value: undefined, local: false }

const readOnlyEffectOfQuery = (statement: ReadOnlyStatement | WriteStatement): ReadOnlySettingEffect | undefined =>
  (statement.kind === 'write' && statement.opaque) || (statement.asksSettings && mayReadAccessMode(statement.text))
    ? usesReadOnly
    : undefined

function planOfWrite(statement: WriteStatement): Plan {
  const { tag, retryable, endsTransactions, truncateRestart } = statement
  const needs = retryable ? wrapped : wrappedOnce
  const changes = changesOfWrite(statement)
  if (endsTransactions) return { kind: 'procedure', statement, ...needs, changes, readOnlyEffect: usesReadOnly }
  const needsBlock = tag === 'LOCK TABLE' || (tag === 'DECLARE CURSOR' && !statement.holdCursor)
  return run(
    statement,
    needs,
    changes,
    readOnlyEffectOfQuery(statement),
    truncateRestart ? 'restarts' : statement.prepare && 'prepared',
    needsBlock,
  )
}

/**
 * Returns the effects of a write, except those implied by `opaque` and `mayLock`. Those depend on the catalog and are
 * rechecked at execution (session/transaction/effects.ts).
 */
function changesOfWrite(statement: WriteStatement): Changes | undefined {
  const { ddl, opaque, holdCursor, createsTemp, prepare, deallocate, text } = statement
  if (statement.lockScope) return { outlasts: statement.lockScope === 'session' ? 'locks' : undefined }
  const forgets = prepare ? { name: prepare.name } : deallocate
  const leaves = opaque || holdCursor || createsTemp
  if (!ddl && !leaves && !forgets) return undefined
  return {
    mayHaveUndecodedWrites: ddl,
    ddl,
    schema: ddl,
    sessionState: opaque || forgets !== undefined,
    temporary: createsTemp,
    // Matches set_config, or function source that contains it. A change hidden inside a function is detected when the
    // session is next initialised.
    consistency: opaque && /allwrite\.consistency|default_transaction_isolation/i.test(text),
    replicaRole: opaque && (mentionsReplicaRole(text) || (statement.tag === 'UPDATE' && /pg_settings/i.test(text))),
    outlasts: forgets ? 'prepare' : leaves ? 'code' : 'incidental',
    ...(forgets ? { forgets } : {}),
  }
}

/** Returns true if a statement may set the isolation level of its transaction, or the default for later ones. */
export const setsIsolation = ({ action, name, modes }: SettingStatement): boolean =>
  modes?.isolation !== undefined || (action !== 'show' && /^(?:default_)?transaction_isolation$/.test(name))

function changesOfSetting(statement: SettingStatement): Changes | undefined {
  const { scope, action, name } = statement
  const consistency =
    name === consistencyName || action === 'reset_all' || (scope === 'session' && setsIsolation(statement))
  const replicaRole = action === 'set' && mentionsReplicaRole(name)
  if (scope !== 'session') return consistency || replicaRole ? { consistency, replicaRole } : undefined
  return { sessionState: true, consistency, replicaRole, outlasts: action === 'show' ? undefined : `setting ${name}` }
}

/** ANALYZE and REINDEX run the functions of expression indexes. */
const changesOfLocal = ({ discard }: LocalStatement): Changes => ({
  mayHaveUndecodedWrites: true,
  sessionState: true,
  consistency: discard === 'all',
  outlasts: discard === undefined ? 'code' : `discard ${discard}`,
  ...(discard === undefined ? {} : { discards: discard }),
})

function planOfGuard(statement: GuardSettingStatement): Plan {
  const { action, name, local } = statement
  if (action === 'show') return run(statement, wrapped, undefined, usesReadOnly)
  // SET SESSION CHARACTERISTICS may also have an isolation level.
  const consistency = /\bisolation\b/i.test(statement.text)
  const changes: Changes = { sessionState: true, consistency, outlasts: local ? undefined : `setting ${name}` }
  return run(statement, once, changes, { kind: 'set', value: requestedGuardValue(statement), local })
}

/** Returns how the statement commits, if it cannot run in a transaction block and so does not wait for a batch's Sync. */
export function ownCommitOf({ statement }: Plan): LocalStatement['commits'] {
  if (statement?.kind !== 'concurrently') return statement?.kind === 'local' ? statement.commits : undefined
  return statement.request.kind === 'database' || statement.request.kind === 'subscription' ? 'atEnd' : 'internally'
}

/** Returns true if the agent journals the statement's SQL, because it fires no event trigger. */
export const isJournaled = (plan: Plan | undefined): boolean => plan?.kind === 'run' && plan.followUp === 'journal'
