/**
 * Tells a pool whether opaque code can change its session. The pool reads the state after the commit in any case. If the node fails
 * before that, the session continues only if the code was _confined_ (ADR 119).
 *
 * @module
 */
import type { ClassifiedStatement } from '../../statement/contract.ts'
import type { Core } from '../core/core.ts'
import { reclassify } from '../core/decode-sql.ts'

const currentOf = (core: Core, statement: ClassifiedStatement | undefined): ClassifiedStatement | undefined =>
  statement?.kind === 'write' || statement?.kind === 'readOnly'
    ? (reclassify(core, statement)[0] ?? statement)
    : undefined

function isConfined(core: Core, statement: ClassifiedStatement | undefined): boolean {
  const current = currentOf(core, statement)
  if (current?.kind !== 'write' || !current.keepsSession) return false
  if (current.execute === undefined) return true
  const command = currentOf(core, core.names.commandOf(current.execute.name))
  const inner = command?.kind === 'write' ? command.prepare?.inner : undefined
  return inner?.kind === 'write' ? !inner.opaque || inner.keepsSession === true : inner?.kind === 'readOnly'
}

export const reportCode = (
  core: Core,
  statement: ClassifiedStatement | undefined,
  otherwise: 'code' | 'incidental',
): void => core.reportSessionChange(core.pooled !== undefined && isConfined(core, statement) ? 'confined' : otherwise)
