/**
 * The results of a run, and their text. Pure.
 *
 * @module
 */
import { Failure } from '../differential/failure.ts'
import type { AnyScript, Result } from './round.ts'
import { formatMessage, formatStep } from './script.ts'

/** The first script with one kind of difference. `--replay` reads it as JSON. */
export interface Finding {
  readonly profile: string
  readonly seed: number
  readonly signature: string
  readonly detail: string
  readonly script: AnyScript
  /** The condition under which the difference has occurred again, if it has. */
  readonly repeats?: string
}

export class Report {
  readonly findings: Finding[] = []
  loggedErrors: readonly string[] = []
  /** The number of times that each line of the summary has occurred. */
  readonly counts = new Map<string, number>()

  /** Counts the result of a script. Returns true if it is the first difference of its kind. */
  add(profile: string, result: Result): boolean {
    this.#count(`scripts: ${profile}`)
    if (result instanceof Failure) return this.#count(`DIFFERENT: ${result.signature}`) === 1
    for (const remark of result) this.#count(remark)
    return false
  }

  get isClean(): boolean {
    return this.findings.length === 0 && this.loggedErrors.length === 0
  }

  summary(): string {
    const counts = [...this.counts].toSorted(([one], [other]) => one.localeCompare(other))
    return [...counts.map(([line, count]) => `${String(count).padStart(6)} ${line}`), ...this.loggedErrors].join('\n')
  }

  #count(line: string): number {
    const count = (this.counts.get(line) ?? 0) + 1
    this.counts.set(line, count)
    return count
  }
}

export const formatFinding = ({ profile, seed, signature, detail, script, repeats }: Finding): string => {
  const lines =
    script.kind === 'sequential'
      ? script.steps.map(formatStep)
      : script.transactions.map(
          ({ session, steps }) =>
            `${session}> ${steps.map((messages) => messages.map(formatMessage).join(' ')).join(' / ')}`,
        )
  const mode = script.kind === 'sequential' ? script.encoding : script.isolation
  return [
    `## ${signature}`,
    `profile ${profile}, seed ${seed}, ${mode}, ${repeats === undefined ? 'not repeated' : `repeats ${repeats}`}`,
    ...lines.map((line, at) => `${String(at + 1).padStart(4)}. ${line}`),
    detail,
  ].join('\n')
}
