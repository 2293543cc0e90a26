/**
 * Decides what a prepared statement may do when it is bound. Its classification shows neither the parameter types that
 * its Parse message declared, nor the schema changes since then. Either can make Bind run user code, such as the CHECK of
 * a domain, whatever the statement is.
 *
 * @module
 */
import { readBindValues } from '../../../wire/pgwire/messages.ts'
import { firstUnpinnedOid, type ClassifiedStatement, type ReadOnlyStatement } from '../../statement/contract.ts'
import { rejectBoundNotify } from '../../statement/notify-in-code.ts'
import { reclassify, type ClassifyingSession } from './decode-sql.ts'

/** Records on the statement whether a declared parameter type is not built in. @param types as encoded in Parse */
export function withParameterTypes(statement: ClassifiedStatement, types: Buffer): ClassifiedStatement {
  for (let at = 2; at + 4 <= types.length; at += 4)
    if (types.readUInt32BE(at) >= firstUnpinnedOid) return { ...statement, declaresUserTypes: true }
  return statement
}

/** Returns true if reading the statement's parameters may run user code. The cached catalog omits temporary types. */
export const hasCodedParameters = (core: ClassifyingSession, statement: ClassifiedStatement | undefined): boolean =>
  statement?.declaresUserTypes === true && (core.temporaryObjects || core.options.catalogFacts().hasCodedTypes)

/** Returns the statement as its portal must be executed. Undefined stands for opaque code. */
export function statementOfPortal(
  core: ClassifyingSession,
  statement: ClassifiedStatement | undefined,
  bind: Buffer,
): ClassifiedStatement | undefined {
  const rejected =
    statement?.kind === 'write' && statement.runsParameter && rejectBoundNotify(statement, readBindValues(bind) ?? [])
  if (rejected) return rejected
  if (statement?.kind === 'readOnly' && !isStillReadOnly(core, statement)) {
    const [now] = reclassify(core, statement)
    return now?.kind === 'write' && now.text === statement.text && !hasCodedParameters(core, statement)
      ? now
      : undefined
  }
  const isOpaque = statement?.kind === 'write' && hasCodedParameters(core, statement)
  return isOpaque ? { ...statement, opaque: true, mayLock: true } : statement
}

/** Remembers the latest catalog state in which a statement was proven again, so that it is classified once per state. */
const provenIn = new WeakMap<ClassifiedStatement, number>()

/** Returns true if a statement that was provably read-only at Parse still is, with its parameters. */
export function isStillReadOnly(core: ClassifyingSession, statement: ReadOnlyStatement): boolean {
  if (hasCodedParameters(core, statement)) return false
  const state = core.options.catalogState()
  if (!core.temporaryObjects && (statement.catalogState === state || provenIn.get(statement) === state)) return true
  if (reclassify(core, statement).some(({ kind }) => kind !== 'readOnly')) return false
  provenIn.set(statement, state)
  return true
}
