/**
 * Reads the parameter and result types of a client's prepared statement. PostgreSQL fixes both at Parse. A batch parses the
 * statement again, possibly after DDL, so it must declare the same parameter types and return the same columns.
 *
 * @module
 */
import { backendType } from '../../../wire/pgwire/frames.ts'
import { describe, sync } from '../../../wire/pgwire/messages.ts'
import { agentStatementMessages } from '../backend/agent-statements.ts'
import { hiddenRoundTrip } from '../backend/channel.ts'
import type { Core } from '../core/core.ts'
import type { StatementDescription } from '../protocol/names.ts'

/** A message's type and length. */
const headerBytes = 5
/** In a RowDescription, each column's name is followed by its origin, its type and its format. */
const [originBytes, typeBytes, formatBytes] = [6, 10, 2]

/** How long a statement may wait for a lock before it runs alone instead, in ms. */
export const lockMs = 10

/** Describe locks the statement's tables, which the client's Bind would do only after it has checked its parameters. */
const limitWait = agentStatementMessages(`SELECT pg_catalog.set_config('lock_timeout', '${lockMs}', true)`)

/** Returns the types in a ParameterDescription, encoded as in a Parse message. */
export const parametersOf = (message: Buffer): Buffer => Buffer.from(message.subarray(headerBytes))

/** Returns the names and types of the columns in a RowDescription. */
export function columnsOf(message: Buffer): string {
  let columns = ''
  for (let at = headerBytes + 2; at < message.length;) {
    const nameEnd = message.indexOf(0, at) + 1
    const typeStart = nameEnd + originBytes
    columns += message.toString('latin1', at, nameEnd) + message.toString('latin1', typeStart, typeStart + typeBytes)
    at = typeStart + typeBytes + formatBytes
  }
  return columns
}

/**
 * Asks the client's own backend, once for each Parse. Returns undefined if the backend reports an error.
 * @throws BackendLost
 */
export async function describePrepared(core: Core, name: string): Promise<StatementDescription | undefined> {
  let parameters: Buffer | undefined
  let columns = ''
  const { error } = await core.raw([...limitWait, describe('S', name, 'latin1'), sync], {
    ...hiddenRoundTrip,
    sink(kind, buffer, start, end) {
      if (kind === backendType.parameters) parameters = parametersOf(buffer.subarray(start, end))
      else if (kind === backendType.description) columns = columnsOf(buffer.subarray(start, end))
    },
  })
  if (error !== undefined || parameters === undefined) return undefined
  const description = { parameters, columns }
  core.names.described(name, description)
  return description
}
