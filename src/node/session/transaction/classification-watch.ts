/**
 * Watches the statements whose capture call is sent before their results arrive. If DDL outdates their classification, it is too
 * late for further checks, so their record must lose to that DDL. Any other DDL does not concern them.
 *
 * @module
 */
import type { ClassifiedStatement } from '../../statement/contract.ts'
import type { Core } from '../core/core.ts'
import { reclassify } from '../core/decode-sql.ts'

const needsMoreChecks = (core: Core, statement: ClassifiedStatement | undefined): boolean => {
  if (statement?.kind !== 'write' && statement?.kind !== 'readOnly') return statement?.kind !== 'setting'
  const mayLock = statement.kind === 'write' && statement.mayLock
  return reclassify(core, statement).some((now) =>
    now.kind === 'write' ? now.opaque || now.provenCode === true || (now.mayLock && !mayLock) : now.kind !== 'readOnly',
  )
}

/** Classifies the statements again under each new version of the catalog, until the returned function is called. */
export function watchClassification(
  core: Core,
  running: readonly { readonly statement: ClassifiedStatement | undefined }[],
): () => void {
  const { work, options } = core
  const checksConstraints = options.hasDeferrable()
  return options.watchCatalog(() => {
    work.isMisclassified ||=
      (options.hasDeferrable() && !checksConstraints) ||
      running.some(({ statement }) => needsMoreChecks(core, statement))
  })
}
