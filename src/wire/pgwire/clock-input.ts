/**
 * Recognizes the special inputs of date and time types, such as `now`, whose value depends on the time of the transaction.
 * The type of a literal or parameter is not known here, so some text is taken for such an input too.
 *
 * @module
 */
import { readBindValues } from './messages.ts'

const specialWords = /\b(?:now|today|tomorrow|yesterday)\b/gi

/** No single date or time is longer (MAXDATELEN). An array, range or row of them may be. */
const inputLengthMax = 128

/** Beside a special word, such an input has either a time of day or no further word, except for the bound of a range. */
export function mayBeClockInput(text: string): boolean {
  if (text.length > inputLengthMax && !/^\s*[[({]/.test(text)) return false
  const rest = text.replaceAll(specialWords, '')
  return rest !== text && (/\d|allballs|infinity|null/i.test(rest) || !/[a-z]/i.test(rest))
}

/** Returns true if a parameter of this Bind message may be such an input, or if the message is malformed. */
export const mayBindClockInput = (bind: Buffer): boolean => readBindValues(bind)?.some(mayBeClockInput) ?? true
