/**
 * The fast path for prepared statements. If a batch only binds and executes statements that need no agent involvement,
 * the client's bytes go to the backend unchanged and the response comes straight back. Outside a transaction, this
 * applies to provably read-only statements. In an explicit transaction, it also applies to plain writes, which are
 * captured at COMMIT. pipeline.ts would produce the same result at several times the cost.
 *
 * @module
 */
import { assert } from '../../../core/errors.ts'
import { readBind, readExecute, readTarget } from '../../../wire/pgwire/messages.ts'
import { batchTypes } from './batch.ts'
import type { RoundTripResult, RoundTripOptions } from '../backend/channel.ts'
import type { Core } from '../core.ts'
import type { ClientFrame } from '../../../login/client-input.ts'
import { recordEffects } from '../transaction/effects.ts'
import { runRequest } from '../transaction/retry.ts'
import { errorForClient, withheldError } from './response-rewriting.ts'
import { planOf, type Plan } from '../../statement/plan.ts'
import { TransactionAborted } from '../transaction/state.ts'
import { firstResult } from '../../util/hooks.ts'

const type = batchTypes

/** Batches with more frames take the general path. */
const framesMax = 64

const asItComes: RoundTripOptions = { show: true, ready: true }

/** The statements that a batch executes. */
interface Found {
  readonly plans: Plan[]
  /** The statement last bound to the unnamed portal. In a transaction block, the portal survives the Sync. */
  bound: string
}

/** Runs one session's batches on the fast path. */
export class FastPathBatches {
  readonly #core: Core
  readonly #inBlock: RoundTripOptions

  constructor(core: Core) {
    this.#core = core
    this.#inBlock = { ...asItComes, error: (fields, frame) => errorForClient(core, 0, fields, frame) }
  }

  /**
   * Runs the batch that begins with `first`. Returns undefined, without sending or consuming anything, if the batch is
   * not eligible.
   */
  run(first: ClientFrame): Promise<void> | undefined {
    const core = this.#core
    if (first.type !== type.bind || (core.state !== 'idle' && core.state !== 'client')) return undefined
    if (
      core.pendingConflict ||
      core.guardBroken ||
      core.aborting ||
      core.failure !== undefined ||
      core.settings.mayBeReplica
    )
      return undefined
    const found: Found = { plans: [], bound: '' }
    const frames = this.#poll(first, found)
    if (frames === 0) return undefined
    if (core.state === 'idle') return this.#answered(this.#send(first, frames, asItComes))
    core.names.bind('', found.bound)
    core.recordEarlyPosition()
    for (const plan of found.plans) recordEffects(core, plan)
    return this.#answered(this.#send(first, frames, this.#inBlock))
  }

  #send(first: ClientFrame, frames: number, options: RoundTripOptions): Promise<RoundTripResult> {
    this.#core.reportReadOnlySetting()
    return this.#core.raw(takeWith(this.#core, first.bytes, frames - 1), options)
  }

  async #answered(sent: Promise<RoundTripResult>): Promise<void> {
    const core = this.#core
    const answer = await sent
    if (answer.readyShown) {
      if (core.state === 'client') core.followStatus(answer)
      return
    }
    // The node has aborted either a read that blocked DDL or the client's whole transaction.
    if (core.aborting) return runRequest(core, () => Promise.reject(new TransactionAborted()))
    const { error, errorFrame } = answer
    assert(error && errorFrame, 'only an error is withheld')
    core.followStatus(answer)
    core.out.push(await withheldError(core, error, errorFrame))
    core.ready()
  }

  /**
   * Returns the number of frames up to the Sync if all have arrived and all use the unnamed portal for eligible
   * statements. Otherwise returns 0.
   */
  #poll(first: ClientFrame, found: Found): number {
    const core = this.#core
    let frame: ClientFrame | undefined = first
    let bound: Plan | undefined
    for (let count = 1; count <= framesMax; count++) {
      switch (frame?.type) {
        case type.bind: {
          const { portal, statement } = readBind(frame.bytes)
          bound = portal === '' ? this.#plain(statement) : undefined
          if (bound === undefined) return 0
          found.bound = statement
          break
        }
        case type.describe: {
          const target = readTarget(frame.bytes)
          if (target.kind !== 'P' || target.name !== '') return 0
          break
        }
        case type.execute:
          if (readExecute(frame.bytes) !== '' || bound === undefined) return 0
          found.plans.push(bound)
          break
        case type.sync:
          return count
        default:
          return 0
      }
      frame = core.input.peek(count - 1)
    }
    return 0
  }

  /** Returns the plan of a prepared statement if it is eligible for the fast path. */
  #plain(name: string): Plan | undefined {
    const { names, state } = this.#core
    const statement = names.statement(name)
    if (statement?.kind === 'harmless') {
      const read = planOf(statement)
      return read.readOnlyEffect === undefined ? read : undefined
    }
    if (state === 'idle' || statement?.kind !== 'write' || firstResult(this.#core.hooks.delays, statement))
      return undefined
    const { locksOnly, schemaTables, shownTag, notice } = statement
    if (locksOnly || schemaTables !== undefined || shownTag !== undefined || notice !== undefined) return undefined
    const plan = planOf(statement)
    return plan.kind === 'run' && !plan.changes && !plan.readOnlyEffect && !plan.followUp && !plan.needsBlock
      ? plan
      : undefined
  }
}

/**
 * Takes `more` frames after `first` and returns the bytes of all of them, usually as one slice of the received chunk.
 */
function takeWith(core: Core, first: Buffer, more: number): Buffer | readonly Buffer[] {
  const slices = [first]
  let length = first.length
  let isOne = true
  for (let left = more; left > 0; left--) {
    const next = core.input.take()
    assert(next, 'a peeked frame must still be buffered')
    isOne &&= next.bytes.buffer === first.buffer && next.bytes.byteOffset === first.byteOffset + length
    length += next.bytes.length
    slices.push(next.bytes)
  }
  return isOne ? Buffer.from(first.buffer, first.byteOffset, length) : slices
}
