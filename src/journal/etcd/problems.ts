/**
 * Collects the current problems with the journal's etcd into one message for the operator.
 *
 * @module
 */
import type { Log } from '../file/recover.ts'

/**
 * The independent kinds of problem: etcd does not respond, it is low on space, or another client compacts its history.
 */
type Kind = 'answers' | 'space' | 'history'

/** Receives the current problems. `text` is null if there are none. `isAway` is true if etcd does not respond. */
export type ProblemListener = (text: string | null, isAway: boolean) => void

export class EtcdProblems {
  readonly #texts = new Map<Kind, string>()
  readonly #log: Log
  readonly #report: ProblemListener

  /** @param report called on each change, with null once all problems are resolved */
  constructor(log: Log, report: ProblemListener) {
    this.#log = log
    this.#report = report
  }

  /** Sets the current problem of one kind. Undefined means that there is none. */
  set(kind: Kind, text: string | undefined): void {
    const before = this.#texts.get(kind)
    if (text === before) return
    if (text === undefined) this.#texts.delete(kind)
    else this.#texts.set(kind, text)
    // The other kinds may resolve by themselves, so they are only warnings.
    const level = kind === 'history' ? 'error' : 'warn'
    this.#log(text === undefined ? 'info' : level, `journal: ${text ?? `resolved: ${before}`}`)
    this.#report(this.#texts.size === 0 ? null : [...this.#texts.values()].join('; '), this.#texts.has('answers'))
  }
}
