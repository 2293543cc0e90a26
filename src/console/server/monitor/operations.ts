/**
 * Runs node actions in the background, and keeps their progress for the overview.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import type { NodeActionRequest, Operation } from '../../api.ts'
import type { Cluster } from '../cluster.ts'
import { toApiError } from '../http/errors.ts'

const operationsMax = 10
const progressLinesMax = 20

export class Operations {
  /** Newest first. */
  #operations: readonly Operation[] = []
  #nextId = 1
  readonly #act: Cluster['act']
  readonly #onChange: () => void

  constructor(act: Cluster['act'], onChange: () => void) {
    this.#act = act
    this.#onChange = onChange
  }

  get latest(): readonly Operation[] {
    return this.#operations
  }

  /**
   * @param onEnd receives the error if the action has failed
   * @throws AllwriteError unavailable if too many actions are running
   */
  start(request: NodeActionRequest, onEnd: (error: Operation['error']) => void): Operation {
    const dropped =
      this.#operations.length < operationsMax
        ? undefined
        : this.#operations.findLast(({ state }) => state !== 'running')
    if (this.#operations.length >= operationsMax && dropped === undefined)
      throw new AllwriteError('unavailable', 'too many actions are in progress', { hint: 'Try again later.' })
    const started: Operation = {
      id: this.#nextId++,
      action: request.action,
      node: request.action === 'add' ? null : request.node,
      state: 'running',
      startedAt: Date.now(),
      endedAt: null,
      progress: [],
      error: null,
    }
    this.#operations = [started, ...this.#operations.filter((one) => one !== dropped)]
    const update = (change: (operation: Operation) => Partial<Operation>): void => {
      this.#operations = this.#operations.map((one) => (one.id === started.id ? { ...one, ...change(one) } : one))
      this.#onChange()
    }
    const onProgress = (line: string): void =>
      update(({ progress }) => ({ progress: [...progress, line].slice(-progressLinesMax) }))
    const end = (error: Operation['error']): void => {
      onEnd(error)
      update(() => ({ state: error === null ? 'done' : 'failed', endedAt: Date.now(), error }))
    }
    this.#act(request, onProgress).then(
      () => end(null),
      (thrown: unknown) => end(toApiError(thrown)),
    )
    this.#onChange()
    return started
  }
}
