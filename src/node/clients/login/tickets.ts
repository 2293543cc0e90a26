/**
 * Tickets prove to the node's own server that a login comes from the agent. See catalog/sql/session/login.sql and ADR 32.
 *
 * @module
 */
import { createHash, randomBytes } from 'node:crypto'

/** The start-up setting that carries a ticket. */
export const ticketSetting = 'allwrite.ticket'

export interface Ticket {
  /** The value for the start-up packet. */
  readonly text: string
  /** Revokes the ticket. Resolves when it no longer admits a login. */
  voided(): Promise<void>
}

/** Issues a ticket for one login. Rejects if the server is unreachable. */
export type IssueTicket = () => Promise<Ticket>

/**
 * @param query runs on a connection of the agent's role, which holds the tickets' locks. Closing that connection
 * revokes all tickets
 */
export const createTickets =
  (query: (sql: string, values: readonly string[]) => Promise<unknown>): IssueTicket =>
  async () => {
    const text = randomBytes(24).toString('base64url')
    const key = createHash('sha256').update(text, 'utf8').digest().readBigInt64BE(0).toString()
    await query('SELECT allwrite.raw_pg_advisory_lock($1::bigint)::text', [key])
    return {
      text,
      voided: async () => {
        await query('SELECT allwrite.raw_pg_advisory_unlock($1::bigint)::text', [key])
      },
    }
  }
