/**
 * Keeps the agent's own text intact in a client's backend, which converts all text from and to `client_encoding`. The agent sends a
 * client's SQL back as the bytes in which it arrived. All other text must be ASCII, unless that encoding is UTF8.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import type { SessionHandle } from './handle.ts'

const hexOf = (code: number | undefined, digits: number): string => (code ?? 0).toString(16).padStart(digits, '0')

/** Returns JSON in which all other characters are escaped. */
export const escapeJson = (json: string): string =>
  json.replaceAll(/[\u0080-\uffff]/g, (unit) => `\\u${hexOf(unit.codePointAt(0), 4)}`)

export const asciiJson = (value: unknown): string => escapeJson(JSON.stringify(value))

/** Rewrites the quoted identifiers of a name with Unicode escapes, if they need any. */
export const escapeIdentifiers = (name: string): string =>
  name.replaceAll(/"(?:[^"]|"")*"/g, (quoted) =>
    /\P{ASCII}/u.test(quoted)
      ? `U&${quoted.replaceAll(/[\P{ASCII}\\]/gu, (character) => `\\+${hexOf(character.codePointAt(0), 6)}`)}`
      : quoted,
  )

/** Returns an error if the session's encoding would change one of the texts on its way between the backend and the agent. */
export function rejectIfConverted(
  { settings }: Pick<SessionHandle, 'settings'>,
  ...texts: readonly (string | null | undefined)[]
): AllwriteError | undefined {
  const encoding = settings.reported.get('client_encoding') ?? 'UTF8'
  if (/^(?:UTF8|UNICODE)$/i.test(encoding) || !/\P{ASCII}/u.test(texts.join(''))) return undefined
  return new AllwriteError(
    'unsupported',
    `cannot run this command on non-ASCII names or text in encoding ${encoding}`,
    {
      hint: 'Use client_encoding UTF8 for this command.',
    },
  )
}
