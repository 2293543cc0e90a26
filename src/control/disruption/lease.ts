/**
 * The disruption lease, which every planned action holds while it takes a node or a vote away (ADR 129).
 *
 * Rules
 * 1. A machine first announces the lease in its status, and then asks the others for theirs.
 * 2. It acts only on a view in which no other action has announced the lease.
 * 3. It counts on no node and no vote of a machine that has not responded for that view.
 *
 * If one action counts on the machine of another, it has therefore asked before the other announced. That order has no cycle, so the last action
 * counts on nothing that is going away, even in a partition. The lease ends with its supervisor, and needs no quorum.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import type { Disruption } from '../model/status.ts'
import type { MachineView, View } from './view.ts'

export interface DisruptionLeaseOptions {
  /** This machine's status, which includes {@link DisruptionLease.announced}. */
  readonly status: () => MachineView
  /** Resolves to the current status of each other machine that responds in time. */
  readonly askOthers: () => Promise<readonly MachineView[]>
  readonly newId: () => string
  /** Resolves after a random time with this mean. */
  readonly pause: (meanMs: number) => Promise<void>
}

export interface HeldLease extends Disposable {
  /** With it, the steps of the action hold the lease too, on any machine. */
  readonly id: string
  /** @throws BusyError if another action has the lease too, as after a partition */
  observe(): Promise<View>
}

/** The action has not begun, and may be repeated. */
export class RefusedError extends AllwriteError {}

export class BusyError extends RefusedError {
  /** @param action such as "a removal" */
  constructor(action: string) {
    super('unavailable', `the cluster is busy: ${action} is in progress`, { hint: 'Try again later.' })
  }
}

/** Rethrows the error of a command that `--force` runs without the lease. */
export function suggestForce(thrown: unknown): never {
  if (!(thrown instanceof BusyError)) throw thrown
  throw new RefusedError(thrown.code, thrown.message, { hint: 'Try again later. To proceed anyway, add --force.' })
}

/** Resolves to false if the action is refused. */
export const unlessRefused = (action: Promise<unknown>): Promise<boolean> =>
  action.then(
    () => true,
    (thrown: unknown) => (thrown instanceof RefusedError ? false : Promise.reject(thrown)),
  )

/** These settle a tie, and outlast an action that needs the lease only for its check. */
const attemptsMax = 10
const retryMeanMs = 200

export const describeDisruption = ({ action, machine }: Disruption): string => `${action} on ${machine}`

export class DisruptionLease {
  readonly #options: DisruptionLeaseOptions
  readonly #announced = new Set<Disruption>()

  constructor(options: DisruptionLeaseOptions) {
    this.#options = options
  }

  get announced(): readonly Disruption[] {
    return [...this.#announced]
  }

  /** True if any machine was last known to hold the lease. A background task then need not compete for it. */
  get seemsHeld(): boolean {
    return this.#options.status().disruptions !== undefined
  }

  /**
   * @param action such as "the removal of n2"
   * @param parent the ID of the lease that this action is a step of
   * @throws BusyError
   */
  async hold(action: string, parent?: string): Promise<HeldLease> {
    const { machine } = this.#options.status()
    const own = { id: parent ?? this.#options.newId(), machine, action, isHeld: parent !== undefined }
    const release = (): void => void this.#announced.delete(own)
    this.#announced.add(own)
    await this.#observe(own).catch((thrown: unknown) => {
      release()
      throw thrown
    })
    own.isHeld = true
    return { id: own.id, observe: () => this.#observe(own), [Symbol.dispose]: release }
  }

  /** Of the actions that compete, all but the one with the lowest ID withdraw until they see no rival. */
  async #observe(disruption: Disruption): Promise<View> {
    const { status, askOthers, pause } = this.#options
    for (let attempts = 0; ;) {
      const others = await askOthers()
      const own = status()
      const rivals = [own, ...others].flatMap(announcedBy).filter(({ id }) => id !== disruption.id)
      const [rival] = rivals
      if (rival === undefined) {
        if (this.#announced.has(disruption)) return { own, others }
        this.#announced.add(disruption)
        continue
      }
      if (++attempts === attemptsMax)
        throw new BusyError(describeDisruption(rivals.find(({ isHeld }) => isHeld) ?? rival))
      if (!disruption.isHeld && rivals.some(({ id, isHeld }) => isHeld || id < disruption.id))
        this.#announced.delete(disruption)
      await pause(retryMeanMs)
    }
  }
}

/** A status also lists what other machines have reported, which may be outdated. */
const announcedBy = ({ machine, disruptions = [] }: MachineView): readonly Disruption[] =>
  disruptions.filter((one) => one.machine === machine)
