/**
 * Decodes a client's SQL string and classifies its statements.
 *
 * @module
 */
import { isAscii, isUtf8 } from 'node:buffer'
import { clientOnlyEncodings, type TextEncoding } from '../../../wire/pgwire/messages.ts'
import type { Request } from './request.ts'
import type { SessionOptions } from './session-options.ts'
import type { ClassifiedStatement, ReadOnlyStatement, SessionFacts, WriteStatement } from '../../statement/contract.ts'
import { parsedQueryMax, worstCaseOf } from '../../statement/unparsed.ts'

/** The longest SQL string that the agent can inspect, in bytes. It is below V8's maximum string length. */
const statementBytesMax = 256 * 1024 * 1024

/** The session's state on which a classification depends. Implemented in core.ts. */
export interface ClassifyingSession {
  readonly options: Pick<SessionOptions, 'classify' | 'catalogState' | 'catalogFacts'>
  readonly request: Pick<Request, 'longSql'>
  readonly encoding: TextEncoding
  readonly clientEncoding: string
  readonly standardStrings: boolean
  readonly temporaryObjects: boolean
}

/** A client's SQL string and its classified statements. */
export interface DecodedSql {
  readonly text: string
  readonly statements: readonly ClassifiedStatement[]
}

/**
 * Decodes and classifies SQL. If the agent cannot read it exactly as the server does, it rejects it or lets the server
 * report the error.
 */
export function decodeAndClassify(core: ClassifyingSession, bytes: Buffer): DecodedSql {
  if (bytes.length > statementBytesMax) return refusedText('a statement of this length', '54001')
  const ascii = isAscii(bytes)
  if (!ascii && clientOnlyEncodings.has(core.clientEncoding))
    return refusedText('non-ASCII text in this client_encoding', '0A000')
  const text = bytes.toString(ascii ? 'latin1' : core.encoding)
  // The server reports invalid UTF-8 itself when it is asked to parse it.
  if (!ascii && core.encoding === 'utf8' && !isUtf8(bytes))
    return { text, statements: [{ kind: 'invalid', text, tag: '', offset: 0 }] }
  const statements = classified(core, text)
  if (ascii || core.encoding === 'utf8') return { text, statements }
  return { text, statements: statements.map((one) => ({ ...one, clientEncoding: core.clientEncoding })) }
}

/** Returns true if the meaning of the SQL depends on `client_encoding` or `standard_conforming_strings`. */
export const dependsOnSettings = (sql: Buffer): boolean => !isAscii(sql) || sql.includes('\\')

/** Returns true if the agent can still send the statement's text, although `client_encoding` may have changed since it arrived. */
export function isEncodable(core: ClassifyingSession, { text, clientEncoding = 'UTF8' }: ClassifiedStatement): boolean {
  if (clientEncoding === core.clientEncoding) return true
  const isConverted = [clientEncoding, core.clientEncoding].every((name) => name === 'UTF8' || name === 'LATIN1')
  return !(isConverted ? /[\u0100-\uffff]/ : /[\u0080-\uffff]/).test(text)
}

/** Returns the number of characters that precede a statement in its SQL string. */
export function characterOffsetOf({ offset, clientEncoding = '' }: ClassifiedStatement, whole: string): number {
  if (clientEncoding === 'SQL_ASCII') return whole.slice(0, offset).replaceAll(/[\x80-\xbf]/g, '').length
  if (!clientEncoding.startsWith('EUC')) return offset
  const multibyte = clientEncoding === 'EUC_TW' ? /(?:\x8e.)?[\xa1-\xff]./g : /\x8f?[\x8e\xa1-\xff]./g
  return whole.slice(0, offset).replaceAll(multibyte, ' ').length
}

/**
 * Classifies a prepared statement again if the catalog may have changed. A trigger, view or temporary table may have
 * been created since. A long statement is not parsed again, because the thread's other sessions would have to wait.
 * @returns the new classification, or an empty list if the old one still applies
 */
export function reclassify(
  core: ClassifyingSession,
  statement: WriteStatement | ReadOnlyStatement,
): readonly ClassifiedStatement[] {
  const state = core.options.catalogState()
  if (statement.catalogState === state && !core.temporaryObjects) return []
  if (statement.text.length <= parsedQueryMax) return classified(core, statement.text)
  const syntax = statement.kind === 'write' ? statement : { ...statement, returnsRows: !statement.copyOut }
  return [worstCaseOf(syntax, core.options.catalogFacts(), state)]
}

export const factsOf = (core: ClassifyingSession): SessionFacts => ({
  standardConformingStrings: core.standardStrings,
  temporaryObjects: core.temporaryObjects,
})

/** Identifies everything other than the text on which a classification depends. */
export const scopeOf = (core: ClassifyingSession): string =>
  JSON.stringify([core.options.catalogState(), factsOf(core)])

function classified(core: ClassifyingSession, text: string): readonly ClassifiedStatement[] {
  return classifiedAhead(core, text) ?? core.options.classify(text, factsOf(core)).statements
}

/** Returns the result of requests/long-sql.ts, if it is for this text and still holds. */
export function classifiedAhead(core: ClassifyingSession, text: string): readonly ClassifiedStatement[] | undefined {
  const known = core.request.longSql
  return known?.text === text && (known.scope ?? scopeOf(core)) === scopeOf(core) ? known.statements : undefined
}

function refusedText(what: string, sqlState: '0A000' | '54001'): DecodedSql {
  const message = `${what} is not supported by this cluster`
  return {
    text: '',
    statements: [
      { kind: 'refused', text: '', tag: '', offset: 0, message, sqlState, hint: 'Use client_encoding UTF8.' },
    ],
  }
}
