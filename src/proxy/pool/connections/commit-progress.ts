/**
 * Tracks the latest commit that any endpoint or thread of this process has acknowledged to a client. A node must have applied
 * that commit before it runs the next statement of any client (ADR 28).
 *
 * @module
 */
import { SharedNumbers } from '../../../threads/shared-numbers.ts'
import { minPositionMessage } from '../../../wire/pgwire/messages.ts'

export class CommitProgress {
  readonly #shared: SharedNumbers<'position' | 'node' | 'seen'>

  constructor(memory?: SharedArrayBuffer) {
    this.#shared = new SharedNumbers(['position', 'node', 'seen'], memory)
  }

  get memory(): SharedArrayBuffer {
    return this.#shared.memory
  }

  /** The journal position of the latest acknowledged commit, or 0 if there is none yet. */
  get position(): number {
    return this.#shared.get('position')
  }

  /** The node that acknowledged it, or a commit at nearly the same time. It is only a hint for routing. */
  get node(): number {
    return this.#shared.get('node')
  }

  /** The newest position whose changes any client may have seen. */
  get seen(): number {
    return Math.max(this.position, this.#shared.get('seen'))
  }

  see(position: number): void {
    this.#shared.raise('seen', position)
  }

  /** Call it before the client can see the acknowledgement. */
  acknowledge(position: number, node: number): void {
    if (this.#shared.raise('position', position)) this.#shared.set('node', node)
  }
}

/** The journal position that one connection is known to see. */
export class VisiblePosition {
  readonly #progress: CommitProgress
  readonly #node: number
  #position: number

  constructor(progress: CommitProgress, node: number, position: number) {
    this.#progress = progress
    this.#node = node
    this.#position = position
  }

  /** Records a position that the agent reports after a commit, or when it could not wait for the requested position. */
  update(position: number): void {
    this.#position = position
    this.#progress.acknowledge(position, this.#node)
  }

  /** Returns true if the agent must be asked for the position before the next statement. */
  lacks(position: number): boolean {
    return this.#position < position
  }

  /** Records that the agent has been asked for the position. It reports its own if it does not reach that one. */
  expect(position: number): void {
    if (position > this.#position) this.#position = position
  }

  /** Returns the message to send before the next statement, if one is needed. */
  takeWaitMessage(): Buffer | undefined {
    const { position } = this.#progress
    if (this.#position >= position) return undefined
    this.#position = position
    return minPositionMessage(position)
  }
}
