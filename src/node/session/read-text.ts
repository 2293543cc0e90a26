/**
 * A client's text, from bytes to what its statements are.
 *
 * @module
 */
import { isAscii, isUtf8 } from 'node:buffer'
import type { Core } from './core.ts'
import type { ClassifiedStatement, HarmlessStatement, WriteStatement } from '../statement/contract.ts'

/** Longest statement that can be looked at, bytes: below V8's longest string. */
const statementBytesMax = 256 * 1024 * 1024

/** A client's text and what it is. */
export interface ReadText {
  readonly text: string
  readonly statements: readonly ClassifiedStatement[]
}

/** Decodes and classifies. What can't be read exactly as the server reads it is refused or left to the server's own error. */
export function readText(core: Core, bytes: Buffer): ReadText {
  if (bytes.length > statementBytesMax) return refusedText('a statement of this length', '54001')
  const ascii = isAscii(bytes)
  if (!ascii && core.unsafeEncoding) return refusedText('text outside ASCII in this client_encoding', '0A000')
  const text = bytes.toString(ascii ? 'latin1' : core.encoding)
  // Bytes that are no UTF-8: the server says so when it is asked to parse them.
  if (!ascii && core.encoding === 'utf8' && !isUtf8(bytes))
    return { text, statements: [{ kind: 'invalid', text, tag: '', offset: 0 }] }
  return { text, statements: classified(core, text) }
}

/**
 * A prepared statement was judged by what the catalog was then: a trigger, a view or a temporary table may have come since.
 * @returns what it is now; nothing where it is the same
 */
export function judgedAnew(core: Core, statement: WriteStatement | HarmlessStatement): readonly ClassifiedStatement[] {
  if (statement.catalogState === core.options.catalogState() && !core.temporaryObjects) return []
  return classified(core, statement.text)
}

function classified(core: Core, text: string): readonly ClassifiedStatement[] {
  const facts = { standardConformingStrings: core.standardStrings, temporaryObjects: core.temporaryObjects }
  return core.options.classify(text, facts).statements
}

function refusedText(what: string, sqlState: '0A000' | '54001'): ReadText {
  const message = `${what} is not supported by this cluster`
  return {
    text: '',
    statements: [
      { kind: 'refused', text: '', tag: '', offset: 0, message, sqlState, hint: 'Use client_encoding UTF8.' },
    ],
  }
}
