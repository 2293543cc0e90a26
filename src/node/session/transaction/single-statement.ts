/**
 * Sends exactly one statement as a Query (RULES 4). SQL that the agent classified as one statement runs only if the
 * server also sees one.
 *
 * PostgreSQL's grammar separates statements only by `;` (gram.y, stmtmulti). SQL without an inner semicolon is
 * therefore one statement, however a lexer reads its literals. If there is an inner semicolon (in a literal, comment or
 * function body), the agent first sends a Parse, which the server rejects if it has two statements. Running the
 * statement with the extended protocol would not be equivalent: parameters, binary cursors and errors differ
 * (docs/adr/0007).
 *
 * @module
 */
import { parse, sync } from '../../../wire/pgwire/messages.ts'
import type { RoundTripResult, RoundTripOptions } from '../backend/channel.ts'
import type { Core } from '../core/core.ts'

const semicolon = 0x3b
/** Whitespace in PostgreSQL's lexer, and the semicolon itself. */
const trailing: ReadonlySet<number> = new Set([0x20, 0x09, 0x0a, 0x0d, semicolon])
const bodyOffset = 5

/** Runs a Query that must contain one statement. @param frame a Query whose SQL was classified as one statement */
export function exchangeSingle(core: Core, frame: Buffer, options: RoundTripOptions): Promise<RoundTripResult> {
  return isCertainlySingleStatement(frame) ? core.exchange(frame, options) : provenByParse(core, frame, options)
}

/**
 * Returns true if the SQL has no `;` except at its end. No encoding allowed here uses 0x3b inside another character.
 */
export function isCertainlySingleStatement(frame: Buffer): boolean {
  const first = frame.indexOf(semicolon, bodyOffset)
  if (first < 0) return true
  for (let at = first + 1; at < frame.length - 1; at++) {
    if (!trailing.has(frame[at] ?? 0)) return false
  }
  return true
}

const nothing = Buffer.alloc(0)

async function provenByParse(core: Core, frame: Buffer, options: RoundTripOptions): Promise<RoundTripResult> {
  const { error } = options
  // The Query would also destroy the client's unnamed statement.
  const message = parse('', frame.toString('latin1', bodyOffset, frame.length - 1), Buffer.alloc(2), 'latin1')
  const proof = await core.exchange([message, sync], {
    show: true,
    track: () => nothing,
    // The Query will raise the same notices again.
    notice: () => undefined,
    ...(error ? { error } : {}),
  })
  return proof.error ? proof : core.exchange(frame, options)
}
