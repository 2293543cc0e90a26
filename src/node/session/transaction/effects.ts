/**
 * Records a plan's effects, most of them before it runs. They are needed when the transaction ends, by the pool, and for the
 * session's cached state.
 *
 * @module
 */
import { isParseSetting } from '../../../wire/pgwire/parse-settings.ts'
import type { RoundTripResult } from '../backend/channel.ts'
import type { Core } from '../core/core.ts'
import type {
  ClassifiedStatement,
  ReadOnlyStatement,
  SavepointStatement,
  WriteStatement,
} from '../../statement/contract.ts'
import { isPoolQuery } from '../../statement/read-only-proof.ts'
import { isJournaled, setsIsolation, type Changes, type Plan } from '../../statement/plan.ts'
import { hasCodedParameters, isStillReadOnly } from '../core/bound-statement.ts'
import { reclassify } from '../core/decode-sql.ts'
import { reportCode } from './confined-code.ts'
import { recordLock } from '../core/session-locks.ts'
import { recordAllocation } from '../core/proven-code.ts'

const cursorCommands: ReadonlySet<string> = new Set(['FETCH', 'MOVE', 'CLOSE CURSOR', 'CLOSE CURSOR ALL'])
const queryCommands: ReadonlySet<string> = new Set(['SELECT', 'INSERT', 'UPDATE', 'DELETE', 'MERGE'])
/** DDL in the functions that a query calls is never excluded from decoding. For imports from S3, see external-calls.ts. */
const neverExcluded: ReadonlySet<string> = new Set([
  ...queryCommands,
  ...cursorCommands,
  ...'BEGIN,START TRANSACTION,SAVEPOINT,RELEASE,ROLLBACK,SET,RESET,SHOW,SET CONSTRAINTS'.split(','),
  ...'LOCK TABLE,LISTEN,UNLISTEN,CHECKPOINT'.split(','),
])

/** SELECT INTO and CREATE TABLE AS have the tag of a query. */
const mayBeExcluded = ({ statement, changes }: Plan): boolean =>
  changes?.ddl === true ||
  changes?.temporary === true ||
  (statement?.kind !== 'empty' && !neverExcluded.has(statement?.tag ?? ''))

export function recordEffects(core: Core, plan: Plan): void {
  const { changes, statement } = plan
  if (isJournaled(plan)) core.work.journaled = true
  core.work.mayHaveExcluded ||= mayBeExcluded(plan)
  // A failed statement may have paused the transaction's streaming, which `unseen_writes()` resumes.
  if (statement?.kind === 'rollback_to') core.work.mayHaveUndecodedWrites = true
  // An error before a query makes the server skip it, so the query counts only until the next ROLLBACK TO.
  if (statement?.kind === 'rollback_to') core.work.hasQueried = false
  else if (statement?.kind === 'readOnly' || statement?.kind === 'write')
    core.work.hasQueried ||= queryCommands.has(statement.tag)
  if (changes?.outlasts === 'code') reportCode(core, statement, 'code')
  else if (changes?.outlasts !== undefined) core.reportSessionChange(changes.outlasts)
  if (changes?.outlasts === 'incidental') core.work.plainDdlCount += 1
  else if (plan.kind !== 'begin' && plan.kind !== 'end') core.work.plainDdlCount = Number.NaN
  const deallocates = statement?.kind === 'write' ? statement.deallocate?.name : undefined
  if (deallocates !== undefined)
    core.out.report({ deallocates: Buffer.from(deallocates, core.encoding).toString('latin1') })
  if (statement?.tag === 'LISTEN') core.work.listenBytes ??= core.input.receivedBytes
  // This includes settings that last only for the transaction.
  if (statement?.kind === 'setting') core.settings.invalidate()
  if (statement?.kind === 'setting' && statement.action !== 'show' && isParseSetting(statement.name)) {
    core.work.hasSetParseSetting = true
    core.names.parseSettingsChanged()
  }
  if (statement?.kind === 'setting' && core.state !== 'idle') core.work.hasSetIsolation ||= setsIsolation(statement)
  if (statement?.kind === 'readOnly' && core.state === 'idle' && !isPoolQuery(statement.text))
    core.request.readFrom ??= core.options.nodeApi.applied()
  if (statement?.kind === 'setting' && statement.name === 'seed') core.settings.seeded = true
  if (statement?.kind === 'setting' && statement.name === 'idle_in_transaction_session_timeout')
    core.idleTimeouts.mayBeShort = true
  if (statement?.kind === 'write' || statement?.kind === 'readOnly') recordCode(core, statement)
  if (statement?.kind === 'copy_in') core.work.maySkipWrites ||= statement.skipsWrites === true
  if (changes !== undefined) recordChanges(core, changes)
  // A rollback does not undo these for a cursor of an earlier transaction, so the pool must not replay them.
  if (statement?.kind === 'write' && cursorCommands.has(statement.tag)) core.reportSessionChange('cursor')
  if (statement === undefined || statement.kind === 'copy_in') recordAllocation(core, undefined)
}

/** Tells a pool the settings under which a PREPARE has just run. The transaction may change them again. */
export async function reportPrepared(core: Core, statement: Plan['statement']): Promise<RoundTripResult | undefined> {
  if (core.pooled === undefined || statement?.kind !== 'write' || !statement.prepare) return undefined
  const answer = await core.call('parse_settings', [])
  if (answer.error || !answer.value) return answer
  const name = Buffer.from(statement.prepare.name, core.encoding).toString('latin1')
  const settings = JSON.parse(Buffer.from(answer.value, 'hex').toString()) as Record<string, string>
  core.out.report({ prepared: { name, settings } })
  return answer
}

/** Returns the sequences from which a statement may allocate values, or undefined if they are unknown. */
function sequencesOf({ work, provenCode }: Core, statement: WriteStatement): readonly number[] | undefined {
  if (statement.opaque || statement.ddl) return undefined
  // The cached catalog shows neither temporary tables nor the transaction's own DDL.
  if (statement.sequences !== undefined && !work.mayHaveUndecodedWrites && !provenCode.mayBeShadowed)
    return statement.sequences
  return statement.provenCode || /\b(?:insert|default)\b/i.test(statement.text) ? undefined : []
}

/**
 * Parse, Bind and Describe can run user code even if no Execute follows: the planner evaluates stable functions, and
 * input functions check domains. After a schema change, the last two analyze the statement again.
 */
export function recordPlanningEffects(core: Core, statement: ClassifiedStatement | undefined): void {
  // The cached catalog does not show the code that the transaction's own DDL has added.
  if (core.work.ddl && (statement?.kind === 'readOnly' || (statement?.kind === 'write' && !statement.ddl)))
    core.work.plainDdlCount = Number.NaN
  if (mayRunCodeWhenPlanned(core, statement)) reportCode(core, statement, 'incidental')
}

function mayRunCodeWhenPlanned(core: Core, statement: ClassifiedStatement | undefined): boolean {
  if (statement === undefined || hasCodedParameters(core, statement)) return true
  if (statement.kind === 'readOnly') return !isStillReadOnly(core, statement)
  if (statement.kind !== 'write') return false
  return statement.opaque || reclassify(core, statement).some((now) => now.kind === 'write' && now.opaque)
}

/** Records the effects that a plan has only if it succeeds: on prepared statements, modes and savepoints. */
export function recordSuccess(core: Core, plan: Plan): void {
  const { changes, readOnlyEffect, statement } = plan
  if (changes) forgetStatements(core, changes, true)
  if (statement?.kind === 'write' && statement.prepare) core.names.prepared(statement.prepare.name, statement)
  if (readOnlyEffect?.kind === 'set') core.readOnlySetting.set(readOnlyEffect.value, readOnlyEffect.local)
  if (plan.kind === 'savepoint') recordSavepoint(core, plan.statement)
  else if (statement?.kind === 'setting' && statement.scope === 'transaction' && statement.modes)
    core.work.modes = { ...core.work.modes, ...statement.modes }
}

/** If several savepoints have the statement's name, the latest one counts. */
function recordSavepoint({ work, readOnlySetting }: Core, { kind, name }: SavepointStatement): void {
  const { savepoints, modes } = work
  if (kind === 'savepoint') {
    work.savepoints = [...savepoints, { name, modes, restoreSetting: readOnlySetting.savepoint() }]
    return
  }
  const at = savepoints.findLastIndex((savepoint) => savepoint.name === name)
  if (kind === 'rollback_to') savepoints[at]?.restoreSetting()
  work.modes = savepoints[at]?.modes ?? modes
  work.savepoints = savepoints.slice(0, kind === 'release' ? at : at + 1)
}

function recordChanges(core: Core, changes: Changes): void {
  const { work } = core
  work.mayHaveUndecodedWrites ||= changes.mayHaveUndecodedWrites === true
  core.provenCode.mayBeShadowed ||= changes.mayHaveUndecodedWrites === true
  work.mayLock ||= changes.mayLock === true
  work.ddl ||= changes.ddl === true
  work.sessionState ||= changes.sessionState === true
  core.request.hasDdl ||= changes.schema === true
  core.temporaryObjects ||= changes.temporary === true
  core.settings.mayBeReplica ||= changes.replicaRole === true
  core.consistencyTouched ||= changes.consistency === true
  const { discards } = changes
  if (discards === 'all' || discards === 'temp') core.temporaryObjects = false
  forgetStatements(core, changes, false)
}

function forgetStatements({ names, encoding }: Core, { discards, forgets }: Changes, hasSucceeded: boolean): void {
  if (forgets?.name !== undefined)
    names.deallocate(Buffer.from(forgets.name, encoding).toString('latin1'), hasSucceeded)
  else if (forgets || discards === 'all') names.deallocate(undefined, hasSucceeded)
}

function recordCode(core: Core, statement: WriteStatement | ReadOnlyStatement): void {
  const current = reclassify(core, statement)
  if (statement.kind === 'write') recordWrite(core, statement, current.length === 0)
  for (const classified of current) {
    if (classified.kind === 'readOnly') continue
    if (classified.kind !== 'write' || classified.opaque) reportCode(core, classified, 'code')
    if (classified.kind === 'write') recordWrite(core, classified, true)
    else core.work.mayHaveUndecodedWrites = core.work.mayLock = true
  }
}

/** @param isCurrent false if the statement has been classified again since */
function recordWrite(core: Core, statement: WriteStatement, isCurrent: boolean): void {
  const { work, provenCode } = core
  work.mayHaveUndecodedWrites ||= statement.opaque
  work.code ||= statement.opaque
  work.mayLock ||= statement.mayLock
  work.maySkipWrites ||= statement.skipsWrites === true
  work.mayLockWeakly ||= statement.locksWeakly === true
  provenCode.mayBeShadowed ||= statement.opaque
  if (!isCurrent) return
  if (statement.takesLocks) recordLock(core, 'local')
  if (!statement.opaque) provenCode.record(statement)
  if (core.pooled !== undefined) recordAllocation(core, sequencesOf(core, statement))
}
