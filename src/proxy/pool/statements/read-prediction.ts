/**
 * Predicts whether an agent will accept a request as a read. The agent alone decides that, so a wrong prediction costs only a round
 * trip, or leaves a read on the write node.
 *
 * @module
 */
import type { ClientFrame, ClientInput } from '../../../login/client-input.ts'
import { frontend } from '../messages/frames.ts'

/** `query`: one statement that probably only reads. `block`: the start of a READ ONLY transaction. */
export type Prediction = 'query' | 'block' | 'other'

const comments = String.raw`(?:[\s(]|/\*[^*]*\*+(?:[^*/][^*]*\*+)*/|--[^\n]*\n)*`
const queryStart = new RegExp(String.raw`^${comments}(?:select|with|table|values)\b`, 'i')
const blockStart = new RegExp(String.raw`^${comments}(?:begin|start)\b[^;]*?\bread\s+only\b`, 'i')
const lockingClause = /\bfor\s+(?:update|share|no\s+key|key\s+share)\b/i

export const predict = (sql: string): Prediction => {
  if (queryStart.test(sql)) return lockingClause.test(sql) ? 'other' : 'query'
  return blockStart.test(sql) ? 'block' : 'other'
}

/** Returns true if the SQL probably locks rows or a table in order to write them. pg_dump locks in ACCESS SHARE mode. */
export const locksForWrite = (sql: string): boolean =>
  /\bfor\s+(?:no\s+key\s+)?update\b|^\s*lock\b(?!.*\baccess\s+share\b)/is.test(sql)

const staysOnNode = new RegExp(
  String.raw`(?:^|;)${comments}(?:listen|prepare|lock)\b|\bwith\s+hold\b|` +
    String.raw`\b(?:pg_backend_pid|pg_(?:try_)?advisory_lock\w*|setseed|pg_export_snapshot|pg_sequences|is_called)\b|\blast_value\b(?!\s*\()`,
  'i',
)

/** Returns true if a statement that a READ ONLY transaction allows would tie a session to its node, or depends on that node. */
export const dependsOnNode = (sql: string): boolean => staysOnNode.test(sql)

/** The maximum number of messages in a request that may be declined. */
const framesMax = 16

/**
 * Returns the number of statements that a request executes, or undefined unless all of it has arrived and fits into `bytesMax`. The
 * pool can send only such a request to a second node.
 */
export function executedBy(first: ClientFrame, input: Pick<ClientInput, 'peek'>, bytesMax: number): number | undefined {
  let [executes, bytes] = [0, 0]
  for (let at = 0, frame: ClientFrame | undefined = first; frame && at < framesMax; frame = input.peek(at++)) {
    bytes += frame.bytes.length
    if (bytes > bytesMax || frame.type === frontend.call) return undefined
    if (frame.type === frontend.query) return at === 0 ? 1 : undefined
    if (frame.isCall || frame.type === frontend.execute) executes++
    if (frame.isCall || frame.type === frontend.sync) return executes
  }
  return undefined
}

/** How long a declined query goes straight to the write node, in ms. A schema change can make it provable. */
const declinedForMs = 60_000
const declinedMax = 4_096

/** The queries of one pool key that agents have declined. Queries that differ only in their literals count as one. */
export class DeclinedQueries {
  readonly #until = new Map<string, number>()

  add(sql: string, nowMs: number): void {
    if (this.#until.size >= declinedMax) this.#until.clear()
    this.#until.set(keyOf(sql), nowMs + declinedForMs)
  }

  has(sql: string, nowMs: number): boolean {
    if (this.#until.size === 0) return false
    const key = keyOf(sql)
    const until = this.#until.get(key)
    if (until !== undefined && until <= nowMs) this.#until.delete(key)
    return until !== undefined && until > nowMs
  }
}

/** The queries of an ORM begin with the same long list of columns, so the end of the text counts too. */
const keyOf = (sql: string): string => {
  const from = sql.length > 256 ? sql.search(/\sfrom\s/i) : -1
  return from < 0 ? shapeOf(sql) : `${shapeOf(sql.slice(0, from))}\0${shapeOf(sql.slice(from))}`
}

/** Normalizes a statement by removing the literals that change between calls. */
const shapeOf = (text: string): string =>
  text
    .slice(0, shapeMax)
    .replaceAll(/'(?:[^']|'')*'|\b\d+(?:\.\d+)?\b/g, '?')
    .replaceAll(/\s+/g, ' ')
    .trim()
    .toLowerCase()

/** Statements count as the same if this many leading characters match. */
const shapeMax = 256
