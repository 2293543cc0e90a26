/**
 * Carries requests and responses about sequences between nodes. Each node writes only its own row of a replicated table
 * (active-range.sql). The row holds the node's latest request, and its latest response to each other node.
 *
 * A response is delivered at most once, and only to the agent process that sent the request. It may be late or lost.
 *
 * @module
 */
import { randomUUID } from 'node:crypto'
import type { Position } from '../../../core/ids.ts'
import type { InternalTransactions, KeyChanges, Query } from '../../feature-api.ts'

export const mailboxTable = 'allwrite.numbering'

/** Two kinds of request can be in flight at once. A row's key is the node's number times the channel. */
export const Channel = { activeRange: 1, unusedValues: -1 } as const
export type Channel = (typeof Channel)[keyof typeof Channel]

export interface MailboxOptions {
  readonly node: number
  /** Runs on a connection that is never blocked for long. */
  readonly query: Query
  readonly internal: Pick<InternalTransactions, 'run'>
  /** Reports changes to {@link mailboxTable}. */
  readonly changes: KeyChanges
  readonly whenApplied: (position: Position) => Promise<void>
  readonly onError: (error: unknown) => void
}

export interface MailboxHandlers<Request, Response> {
  readonly channel: Channel
  /** Whether to respond to requests that are already there when the mailbox opens. */
  readonly servesEarlier: boolean
  /** Computes the response to another node's request. Undefined means no response. */
  respond(request: Request): Promise<Response | undefined>
  /** Receives a response. `current` is true if it belongs to the latest request. */
  receive(from: number, response: Response, current: boolean): Promise<void>
}

export interface Mailbox<Request> {
  /** Replaces this node's request. Resolves when the new one is in the journal. */
  send(request: Request): Promise<void>
  /** Removes this node's request, so that a node that reads it late does not respond. */
  withdraw(): Promise<void>
  close(): void
}

interface Identified {
  readonly id: string
}

const writeRequest = `INSERT INTO ${mailboxTable} AS n (node, question) VALUES ($1, $2) ON CONFLICT (node) DO UPDATE SET question = excluded.question`
const writeResponse = `INSERT INTO ${mailboxTable} AS n (node, answers) VALUES ($1, jsonb_build_object($2::text, $3::jsonb))
  ON CONFLICT (node) DO UPDATE SET answers = n.answers || excluded.answers`
const readOthers = `SELECT node::text, question::text, (answers -> $1::text)::text AS answer FROM ${mailboxTable} WHERE node <> $1::int AND node * $1::int > 0`

/** Selects a row if a node is waiting for unused values. */
export const waitsForValuesSql = `SELECT 1 FROM ${mailboxTable} WHERE node < 0 AND question IS NOT NULL LIMIT 1`

export const openMailbox = <Request, Response>(
  options: MailboxOptions,
  handlers: MailboxHandlers<Request, Response>,
): Mailbox<Request> => {
  const { query, internal, changes } = options
  const own = options.node * handlers.channel
  /** The prefix of this process's request IDs. A predecessor may already have used the response to any other request. */
  const prefix = randomUUID()
  let sent = 0
  /** The ID of the latest request seen from each node. */
  const seen = new Map<string, string>()
  /** The ID of the latest response seen from each node. */
  const seenResponses = new Map<string, string>()
  let reading = false
  let again = false
  let closed = false

  const onError = (error: unknown): void => {
    if (!closed) options.onError(error)
  }

  const respond = async (other: string, request: Request & Identified): Promise<void> => {
    const response = await handlers.respond(request)
    if (response !== undefined)
      await internal.run(writeResponse, [own, other, JSON.stringify({ ...response, id: request.id })])
  }

  const skipEarlier = async (): Promise<void> => {
    for (const { node, question } of await query(readOthers, [own]))
      if (question != null) seen.set(node ?? '', (JSON.parse(question) as Identified).id)
  }
  const opened = handlers.servesEarlier ? Promise.resolve() : skipEarlier()

  /** Returns the message if it has not been seen from this node yet. */
  const unread = (ids: Map<string, string>, other: string, json: string | null | undefined): Identified | undefined => {
    const message = json == null ? undefined : (JSON.parse(json) as Identified)
    if (message === undefined || ids.get(other) === message.id) return undefined
    ids.set(other, message.id)
    return message
  }

  const read = async (): Promise<void> => {
    await opened
    await options.whenApplied(changes.at)
    const rows = await query(readOthers, [own])
    // Responses come first, because the values in them count as this node's when it responds to a request.
    for (const { node, answer } of rows) {
      const response = unread(seenResponses, node ?? '', answer) as (Response & Identified) | undefined
      if (response?.id.startsWith(prefix) !== true) continue
      await handlers.receive(Math.abs(Number(node)), response, response.id === `${prefix} ${sent}`).catch(onError)
    }
    for (const { node, question } of rows) {
      const request = unread(seen, node ?? '', question) as (Request & Identified) | undefined
      // Not awaited, so that responses to this node's own request are still processed.
      if (request !== undefined) respond(node ?? '', request).catch(onError)
    }
  }

  const readAll = async (): Promise<void> => {
    reading = true
    while (again && !closed) {
      again = false
      await read().catch(onError)
    }
    reading = false
  }

  const wake = (): void => {
    again = true
    if (!reading) void readAll()
  }
  changes.onChange(wake)
  opened.catch(onError)
  if (handlers.servesEarlier) wake()

  return {
    async send(request) {
      sent += 1
      await internal.run(writeRequest, [own, JSON.stringify({ ...request, id: `${prefix} ${sent}` })])
    },
    withdraw: async () => void (await internal.run(writeRequest, [own, null])),
    close() {
      closed = true
    },
  }
}
