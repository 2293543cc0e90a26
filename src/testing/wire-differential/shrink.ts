/**
 * Shrinks a failing script. It removes sessions, then steps, and then single statements.
 *
 * @module
 */
import { removable } from '../differential/shrink.ts'
import type { AnyScript } from './round.ts'
import type { Message, Script } from './script.ts'
import { plainSpelling } from './statements.ts'

/** Returns the script without the parts that `keeps` rejects. It asks about the same parts in every call. */
type Reduction = (script: Script, keeps: (part: string) => boolean) => Script

const mapMessages = (
  script: Script,
  change: (message: Message, place: string, group: string) => Message[],
): Script => ({
  ...script,
  steps: script.steps
    .map((step, at) => {
      // The messages up to an Execute form a group, because they depend on each other.
      let group = 0
      const groupOf = ([type]: Message): string => `${at} ${'PBD'.includes(type) ? group : group++}`
      return { ...step, messages: step.messages.flatMap((one, index) => change(one, `${at} ${index}`, groupOf(one))) }
    })
    .filter(({ messages }) => messages.length > 0),
})

const withoutSteps: Reduction = (script, keeps) => ({
  ...script,
  steps: script.steps.filter((_, at) => keeps(`${at}`)),
})

const reductions: readonly Reduction[] = [
  (script, keeps) => ({ ...script, steps: script.steps.filter(({ session }) => keeps(`${session}`)) }),
  withoutSteps,
  (script, keeps) =>
    mapMessages(script, (message, place, group) => {
      if (message[0] !== 'Q') return 'SH'.includes(message[0]) || keeps(group) ? [message] : []
      const statements = message[1].filter((_, at) => keeps(`${place} ${at}`))
      return statements.length > 0 ? [['Q', statements]] : []
    }),
  (script, keeps) => {
    const spell = (sql: string): string => (plainSpelling(sql) === sql || keeps('spelling') ? sql : plainSpelling(sql))
    return mapMessages(script, (message) => {
      if (message[0] === 'Q') return [['Q', message[1].map(spell)]]
      return [message[0] === 'P' ? ['P', message[1], spell(message[2])] : message]
    })
  },
  (script, keeps) => (script.encoding === 'UTF8' || keeps('encoding') ? script : { ...script, encoding: 'UTF8' }),
  withoutSteps,
]

/** @param fails returns true if the candidate fails in the same way as the original */
export const shrinkScript = async (
  original: AnyScript,
  fails: (candidate: AnyScript) => Promise<boolean>,
): Promise<AnyScript> => {
  if (original.kind === 'concurrent') {
    const { transactions } = original
    const without = (removed: typeof transactions): AnyScript => ({
      ...original,
      transactions: transactions.filter((one) => !removed.includes(one)),
    })
    return without(await removable(transactions, (removed) => fails(without(removed))))
  }
  let best = original
  for (const reduce of reductions) {
    const [script, parts] = [best, new Set<string>()]
    reduce(script, (part) => parts.add(part).has(part))
    const without = (removed: readonly string[]): Script => reduce(script, (part) => !removed.includes(part))
    best = without(await removable([...parts], (removed) => fails(without(removed))))
  }
  return best
}
