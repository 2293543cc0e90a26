/**
 * Rewrites the NOTIFY statement as a call. The server would otherwise execute it on this node only, without calling any
 * function that the agent could replace (catalog/sql/notify/delivery.sql). notify-in-code.ts handles NOTIFY inside
 * functions.
 *
 * @module
 */
import { quoteString } from '../../core/quote.ts'
import type { ClassifiedStatement } from './contract.ts'
import { parse, tokens } from '../parser/parser.ts'
import type { ParsedStatement, Token } from '../parser/parser.ts'
import { refuse } from './unsupported.ts'
import { text } from '../parser/tree.ts'

/**
 * Rewrites `NOTIFY channel, 'payload'` as an equivalent CALL, whose response differs only in the command tag. The
 * payload literal is kept as written, so that the server interprets its escapes.
 */
export function classifyNotify(piece: ParsedStatement, catalogState: number): ClassifiedStatement {
  const { body, source, offset } = piece
  const tag = 'NOTIFY'
  const called = callOf(text(body['conditionname']) ?? '', source)
  if (called === undefined)
    return refuse(source, tag, offset, 'this form of NOTIFY', { hint: 'Use SELECT pg_notify(channel, payload).' })
  return {
    kind: 'write',
    text: called,
    tag,
    shownTag: tag,
    offset,
    retryable: true,
    ddl: false,
    opaque: false,
    mayLock: false,
    locksOnly: false,
    catalogState,
    returnsRows: false,
    copyOut: false,
    truncateRestart: false,
    createsTemp: false,
    holdCursor: false,
  }
}

function callOf(channel: string, source: string): string | undefined {
  const given = givenOf(channel, source)
  const called = `CALL allwrite.notify(${given})`
  return given !== undefined && isOne(called, 'CallStmt') ? called : undefined
}

/**
 * Returns the function call equivalent to a NOTIFY inside a function, or undefined if `source` is not a NOTIFY that can
 * be rewritten.
 */
export function functionCallOf(source: string): string | undefined {
  const parsed = parse(source)
  const [piece, second] = parsed.kind === 'statements' ? parsed.pieces : []
  if (piece?.type !== 'NotifyStmt' || second !== undefined) return undefined
  const given = givenOf(text(piece.body['conditionname']) ?? '', source)
  const called = `pg_catalog.pg_notify(${given})`
  return given !== undefined && isOne(`SELECT ${called}`, 'SelectStmt') ? called : undefined
}

/** Verifies a rewrite: returns true if `source` parses as exactly one statement of the given type. */
function isOne(source: string, type: string): boolean {
  const parsed = parse(source)
  return parsed.kind === 'statements' && parsed.pieces.length === 1 && parsed.pieces[0]?.type === type
}

/** Returns the channel and payload as an argument list. */
function givenOf(channel: string, source: string): string | undefined {
  const [, name, comma, ...rest] = tokens(source).filter((token) => token.text !== ';')
  // A Unicode escape may not be representable in the client encoding. The meaning of a backslash depends on settings.
  if (name === undefined || /^u&/i.test(name.text) || channel.includes('\\')) return undefined
  const payload = comma === undefined ? "''" : slice(source, rest)
  return payload === undefined ? undefined : `${quoteString(channel)}, ${payload}`
}

function slice(source: string, part: readonly Token[]): string | undefined {
  const [first, last] = [part[0], part.at(-1)]
  if (first === undefined || last === undefined) return undefined
  return Buffer.from(source).toString('utf8', first.start, last.end)
}
