/**
 * At the end of a transaction, journals the changes that its functions and DO blocks made to roles and databases, as
 * the commands that schema.sql generates.
 *
 * @module
 */
import type { AllwriteError } from '../../../core/errors.ts'
import { undecodableWriteError } from '../../session/protocol/errors.ts'
import type { SessionHandle } from '../../session/handle.ts'
import { errorOf } from '../../session/transaction/non-transactional-steps.ts'
import { planOf, type Plan } from '../../statement/plan.ts'
import type { Query } from '../../util/query.ts'
import { sharedCatalogs, sharedCatalogNames } from '../../catalog/sql/ddl/ddl.ts'
import type { SessionHooks } from '../../session/hooks.ts'
import { sqlFile } from '../../catalog/sql-file.ts'
import type { Feature } from '../../feature.ts'

/** Returns the committed facts, as other sessions see them, as JSON for `allwrite.journal_shared`. */
const readCommittedFacts = async (query: Query): Promise<string> => {
  const [row] = await query(`SELECT coalesce(json_agg(f), '[]')::text AS facts FROM allwrite.shared_facts() f`, [])
  return String(row?.['facts'])
}

/** The session facts for classifying the generated commands. They do not depend on the client's settings. */
const facts = { standardConformingStrings: true, temporaryObjects: false }

/** Returns true if the write can be replicated as facts. @param unseen the result of `allwrite.unseen_writes()` */
const isReplicable = (unseen: string): boolean => sharedCatalogNames.some((name) => unseen === `catalog ${name}`)

/**
 * Journals the changes. Returns undefined on success, or an error. A command that the client may not run directly is
 * also rejected inside a function.
 * @param unseen omitted if the transaction has journaled commands of its own. If the facts cannot describe the
 * changes, those commands remain in effect, provided that no function has made other changes
 */
const journalChanges = async (
  session: SessionHandle,
  sharedFacts: () => Promise<string>,
  unseen?: string,
): Promise<AllwriteError | undefined> => {
  const { journalSecret, classify } = session.options
  const { value, error } = await session.call('journal_shared', [journalSecret, await sharedFacts()])
  if (error) return errorOf(error)
  if (typeof value !== 'string') {
    if (unseen !== undefined) return undecodableWriteError(unseen)
    const wrote = await session.call('code_wrote_shared', ['f'])
    if (wrote.error) return errorOf(wrote.error)
    return wrote.value === 'f' ? undefined : undecodableWriteError('catalog pg_authid')
  }
  for (const command of JSON.parse(value) as readonly string[]) {
    const [statement] = classify(command, facts).statements
    const plan = statement && planOf(statement)
    if (plan?.kind === 'refuse') return plan.error
  }
  return undefined
}

/** Before a journaled statement, records whether user code has changed roles or databases. */
function checkEarlierCode(session: SessionHandle, plans: readonly Plan[]): Promise<unknown> | undefined {
  const last = plans.at(-1)
  if (last?.kind !== 'run' || last.followUp !== 'journal') return undefined
  if (session.state !== 'wrap' && session.state !== 'client') return undefined
  const sentWithCode = plans.some(({ statement }) => statement?.kind === 'write' && statement.opaque)
  return sentWithCode || session.work.code ? session.call('code_wrote_shared', [sentWithCode ? 't' : 'f']) : undefined
}

export const sharedObjectHooks = (session: SessionHandle, sharedFacts: () => Promise<string>): SessionHooks => ({
  withStatements: (plans) => checkEarlierCode(session, plans),
  beforeCommit: () => (session.work.journaled && session.work.code ? journalChanges(session, sharedFacts) : undefined),
  onUndecodedWrite: (write) => (isReplicable(write) ? journalChanges(session, sharedFacts, write) : undefined),
})

export const sharedObjects: Feature = {
  sql: sqlFile('features/shared-objects/schema.sql', { sharedCatalogs }),
  serve: ({ controlQuery }) => ({
    session: (session) => sharedObjectHooks(session, () => readCommittedFacts(controlQuery)),
  }),
}
