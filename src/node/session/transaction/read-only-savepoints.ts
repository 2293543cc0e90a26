/**
 * PostgreSQL's COMMIT first releases all savepoints, which ends a READ ONLY that was set in one. The deferred constraints
 * and the capture run before the COMMIT and need to write, so the agent releases such savepoints itself.
 *
 * @module
 */
import { quoteIdentifier } from '../../../core/quote.ts'
import { sync } from '../../../wire/pgwire/messages.ts'
import { agentStatementMessages } from '../backend/agent-statements.ts'
import { hiddenRoundTrip, type RoundTripResult } from '../backend/channel.ts'
import type { Core } from '../core/core.ts'
import type { Transaction } from '../core/state.ts'

/** Returns true if the transaction is read-only only within a savepoint. */
export const isInReadOnlySavepoint = ({ modes, savepoints: [outermost] }: Transaction): boolean =>
  modes.readOnly === true && outermost !== undefined && outermost.modes.readOnly !== true

/** Releases all savepoints on the server. The transaction's `modes` stay, because AND CHAIN passes them on. */
export function releaseSavepoints(core: Core): Promise<RoundTripResult> {
  const { savepoints } = core.work
  // RELEASE finds the latest savepoint of a name.
  const messages = savepoints
    .filter(({ name }) => name === savepoints[0]?.name)
    .flatMap(({ name }) => agentStatementMessages(`RELEASE ${quoteIdentifier(name)}`, core.encoding))
  return core.exchange([...messages, sync], hiddenRoundTrip)
}
