/**
 * Compares the responses of both sides to one step. Pure.
 *
 * @module
 */
import { Failure, generalize } from '../differential/failure.ts'
import type { Responses } from './client.ts'
import { formatMessage, type Step } from './script.ts'

/** Removes the notices, and the text of errors. */
const essentials = (events: readonly string[]): string[] =>
  events.filter((event) => !event.startsWith('N ')).map((event) => event.replace(/^(E .*?) # .*/s, '$1'))

const brief = (event = 'nothing'): string => {
  if (/^[DTVd] [^<]/.test(event)) return event.charAt(0)
  return /^[EN] /.test(event)
    ? event.slice(0, 7) + generalize(event.slice(7))
    : generalize(event.replaceAll(/=\S*/g, ''))
}

const format = (responses: Responses): string =>
  JSON.stringify(responses.flat().join('  ')).slice(1, -1).replaceAll('\\"', '"').slice(0, 1_500)

/** Returns the first difference. With `isExact`, notices and the text of errors count too. */
export const compareResponses = (
  step: Step,
  expected: Responses,
  actual: Responses,
  isExact: boolean,
): Failure | undefined => {
  for (const [at, message] of step.messages.entries()) {
    const [wanted = [], received = []] = [expected[at], actual[at]].map((events = []) =>
      isExact ? events : essentials(events),
    )
    const index = [...wanted, undefined].findIndex((event, position) => event !== received[position])
    if (index < 0) continue
    const event = actual[at]?.find((one) => one.startsWith(`${received[index]} # `)) ?? received[index]
    const isFailure = !isExact && /^(E |hang|disconnected)/.test(event ?? '')
    return new Failure(
      isFailure ? `unexpected ${brief(event)}` : `${brief(event)} instead of ${brief(wanted[index])}`,
      `session ${step.session}, message ${at + 1}: ${formatMessage(message)}\nplain:   ${format(expected)}\ncluster: ${format(actual)}`,
    )
  }
  return undefined
}
