/**
 * The node's positions and health, as a session thread sees them. Reading them needs no message.
 *
 * @module
 */
import type { Position } from '../../../core/ids.ts'
import { outageMsMin } from '../../../liveness/silence.ts'
import type { Remote } from '../../../threads/link.ts'
import type { NodeProgress } from '../../contract.ts'
import type { NodeNumbers } from '../../util/shared-state.ts'
import type { Health, NodeService } from '../protocol.ts'

/**
 * How long a report of the node's health is valid, in ms. If the main thread has not renewed it by then, sessions wait
 * for that thread. They therefore never read from a node that has stopped applying the journal (api/pause-watch.ts).
 */
export const healthMsMax = outageMsMin

interface Report {
  readonly health: Health
  /** Both were read before the report was requested. */
  readonly version: number
  readonly askedMs: number
  isRenewing?: true
}

export class NodeView implements NodeProgress {
  readonly #node: Remote<NodeService>
  readonly #numbers: NodeNumbers
  readonly #now: () => number
  #report: Report | undefined
  /** The latest wait. Sessions that are about to commit usually wait for the same position. */
  #wait: { readonly position: Position; readonly applied: Promise<void> } | undefined
  /** The call that will be sent at the end of this turn of the event loop. */
  #latest: Promise<Position | undefined> | undefined

  constructor(node: Remote<NodeService>, numbers: NodeNumbers, now = (): number => performance.now()) {
    this.#node = node
    this.#numbers = numbers
    this.#now = now
  }

  readonly applied = (): Position => this.#numbers.get('applied') as Position
  readonly committing = (): Position => this.#numbers.get('committing') as Position
  readonly visible = (): Position => this.#numbers.get('visible') as Position

  readonly required = (): Position | undefined =>
    this.#numbers.get('bypasses') > 0 ? undefined : (this.#numbers.get('required') as Position)

  readonly logsClients = (): boolean => this.#numbers.get('logsClients') === 1

  readonly settingsVersion = (): number => {
    const version = this.#numbers.get('settingsVersion')
    return version < 0 ? Number.NaN : version
  }

  readonly whenApplied = (position: Position, signal?: AbortSignal): Promise<void> => {
    if (position <= this.applied()) return Promise.resolve()
    if (signal !== undefined) return this.#node.call('whenApplied', position, signal)
    if (this.#wait?.position !== position) this.#wait = { position, applied: this.#node.call('whenApplied', position) }
    return this.#wait.applied
  }

  readonly waitBrieflyFor = (position: Position, signal: AbortSignal): Promise<boolean> =>
    this.#node.call('waitBrieflyFor', position, signal)

  /** All sessions that ask in one turn of the event loop share a call. It is sent after the last of them has asked. */
  readonly readLatest = (): Promise<Position | undefined> =>
    (this.#latest ??= new Promise((resolve) => {
      setImmediate(() => {
        this.#latest = undefined
        resolve(this.#node.call('readLatest'))
      })
    }))

  readonly catchUp = (signal: AbortSignal): Promise<void> => this.#node.call('catchUp', signal)

  get serving(): boolean {
    return this.#node.callSync('isServing')
  }

  get paused(): boolean {
    return this.health.paused
  }

  get isSecondary(): boolean {
    return this.health.isSecondary
  }

  get isCutOff(): boolean {
    return this.health.isCutOff
  }

  get health(): Health {
    const [report, version, askedMs] = [this.#report, this.#numbers.get('healthVersion'), this.#now()]
    if (report?.version !== version || report.health.paused || askedMs - report.askedMs >= healthMsMax)
      return (this.#report = { version, askedMs, health: this.#node.callSync('health') }).health
    if (askedMs - report.askedMs >= healthMsMax / 2 && !report.isRenewing) {
      report.isRenewing = true
      void this.#node.call('health').then((health) => {
        if (this.#report === report) this.#report = { version, askedMs, health }
      })
    }
    return report.health
  }
}
