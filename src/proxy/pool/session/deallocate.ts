/**
 * Runs the SQL command DEALLOCATE for a statement that the client prepared through the protocol, as some drivers do.
 * The server does not know the client's name, so it deallocates the connection's copy or a placeholder, and responds as
 * it would to the client's command. The session loses its statement only if the command succeeds.
 *
 * @module
 */
import { randomBytes } from 'node:crypto'
import { query } from '../../../wire/pgwire/messages.ts'
import type { Outcome } from '../connections/expected-responses.ts'
import type { ServerConnection } from '../connections/server-connection.ts'
import type { SessionState } from './state.ts'

const pattern = /^\s*DEALLOCATE\s+(?:PREPARE\s+)?(?!ALL\b)(?:"([^"]+)"|([A-Za-z_][\w$]*))\s*;?\s*$/i

const placeholderName = 'allwrite.deallocated'
/** The name of the statement that replaces the client's command in the extended protocol. */
export const commandName = 'allwrite.deallocate'

/** If the SQL deallocates one of the session's statements, returns the statement's name. */
export function deallocatedName(sql: string, { statements }: SessionState): string | undefined {
  const [, inQuotes, plain] = pattern.exec(sql) ?? []
  const name = inQuotes ?? plain?.toLowerCase()
  return name !== undefined && statements.has(name) ? name : undefined
}

/** Returns the function to call with the outcome of the command. */
export const afterDeallocating =
  (name: string, connection: ServerConnection) =>
  (outcome: Outcome): void => {
    if (outcome === 'answered') connection.borrower?.deallocated(name)
  }

/** Forwards the command as a Query. */
export function forwardDeallocate(name: string, state: SessionState, connection: ServerConnection): void {
  const done = afterDeallocating(name, connection)
  const serverName = state.statements.get(name)?.serverName ?? ''
  const copy = connection.statements.get(serverName)
  if (copy === undefined || copy.isStale) {
    // A cancel between the two commands leaves the placeholder, so each has a new name.
    const unique = `${placeholderName}.${randomBytes(8).toString('hex')}`
    return connection.forwardAfterCommand(`PREPARE "${unique}" AS SELECT`, `DEALLOCATE "${unique}"`, done)
  }
  copy.isStale = true
  connection.forward('query', query(`DEALLOCATE "${serverName}"`), (outcome) => {
    if (outcome === 'answered') connection.statements.delete(serverName)
    done(outcome)
  })
}

/** Prepares the statement {@link commandName} as part of the client's batch. */
export function prepareDeallocate(name: string, state: SessionState, connection: ServerConnection): void {
  connection.forget(state.statements.get(name)?.serverName ?? '')
  connection.replaceInternal(placeholderName, '')
  connection.replaceInternal(commandName, `DEALLOCATE "${placeholderName}"`)
}
