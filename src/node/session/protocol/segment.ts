/**
 * A part of an extended batch that is sent with one Sync. It holds the client's bytes, merged where they are adjacent,
 * and the completion messages expected from the backend.
 *
 * @module
 */
import { joinBytesMax } from '../../../wire/direct-io.ts'
import { backendType, typeByte } from '../../../wire/pgwire/frames.ts'
import { sync } from '../../../wire/pgwire/messages.ts'
import { agentStatementMessages } from '../backend/agent-statements.ts'
import type { Core } from '../core.ts'
import { recordSuccess } from '../transaction/effects.ts'
import { reportPendingError } from '../transaction/executor.ts'
import { originalCompletionOf } from './response-rewriting.ts'
import type { ClassifiedStatement } from '../../statement/contract.ts'
import { type Plan } from '../../statement/plan.ts'
import { noBlockNotice } from './errors.ts'

/** One expected completion, in order. */
export type Expected =
  | { readonly kind: 'parse'; readonly name: string; readonly statement: ClassifiedStatement }
  | { readonly kind: 'bind' }
  /** The response to one of the agent's messages. */
  | { readonly kind: 'hidden' }
  | { readonly kind: 'close'; readonly statementName: string | undefined }
  | ({ readonly kind: 'execute'; readonly plan: Plan } & Notices)

/** The agent's notices that precede a statement's completion or error. */
interface Notices {
  readonly notice?: Buffer | undefined
  /** The command about which the server warns, unless it runs after the agent's BEGIN. */
  readonly ineffective?: string | undefined
}

/** The agent observes how code changes the read-only setting, and computes how SET and savepoints do. */
const trackingOf = ({ kind, readOnlyEffect }: Plan): 'use' | 'set' | undefined =>
  kind === 'savepoint' ? 'set' : readOnlyEffect?.kind

const executeType = typeByte('E')
const nothing = Buffer.alloc(0)

export class Segment {
  readonly #slices: Buffer[] = []
  readonly #expected: Expected[] = []
  bytes = 0
  /** True if the segment creates or uses a portal. */
  usesPortal = false
  /** The Bind of a statement that cannot run in a transaction block, if the segment has no other portal and can repeat it. */
  repeatableBind: Buffer | undefined
  #tracking: ReturnType<typeof trackingOf>
  /** The named statements that the server has parsed. They must be closed before a retry. */
  readonly parsed: string[] = []
  /** The parsed statements whose ParseComplete an abort withheld. The client does not know that they exist. */
  readonly unseen: string[] = []
  /** The plans that the segment executes. */
  readonly runs: Plan[] = []

  /**
   * If the segment only binds a COMMIT and describes its portal, the responses to it. The agent runs the COMMIT itself, so
   * the server need not see such a segment.
   */
  knownResponses: readonly Buffer[] | undefined

  get empty(): boolean {
    return this.#slices.length === 0
  }

  /** Returns true if the plan needs another round trip, because the server reports the read-only setting only once in each. */
  excludes(plan: Plan): boolean {
    return this.#tracking !== undefined && (trackingOf(plan) ?? this.#tracking) !== this.#tracking
  }

  execute(bytes: Buffer, plan: Plan, notices?: Notices): void {
    this.runs.push(plan)
    this.#tracking ??= trackingOf(plan)
    this.push(bytes, { kind: 'execute', plan, ...notices })
  }

  /** Runs the agent's own SQL. If it replaces a plan's portal, the client receives the response to the Execute. */
  executeOwn(sql: string, plan?: Plan): void {
    for (const message of agentStatementMessages(sql)) {
      if (plan && message[0] === executeType) this.execute(message, plan)
      else this.push(message, { kind: 'hidden' })
    }
  }

  push(bytes: Buffer, expected?: Expected): void {
    const last = this.#slices.at(-1)
    this.knownResponses = undefined
    this.bytes += bytes.length
    if (expected) {
      this.#expected.push(expected)
      this.repeatableBind = undefined
    }
    if (last && last.buffer === bytes.buffer && last.byteOffset + last.length === bytes.byteOffset) {
      this.#slices[this.#slices.length - 1] = Buffer.from(last.buffer, last.byteOffset, last.length + bytes.length)
    } else this.#slices.push(bytes)
  }

  /**
   * True if the segment has only Parse, Close and Describe of statements. It executes nothing, so it neither needs nor
   * loses a transaction.
   */
  get onlyPrepares(): boolean {
    return !this.usesPortal && this.runs.length === 0
  }

  /** Returns the bytes to send. If `end`, appends the agent's Sync. */
  take(end: boolean): Buffer | readonly Buffer[] {
    if (end) this.push(sync)
    const [first] = this.#slices
    if (first && this.#slices.length === 1) return first
    return this.bytes <= joinBytesMax ? Buffer.concat(this.#slices) : this.#slices
  }

  /**
   * Returns a callback that follows the backend's responses. It records names as they are parsed, and replaces the
   * tags of rewritten statements.
   * @param onRow called for each row and at each statement's end, before the client sees it
   */
  track(core: Core, onRow?: () => void): (kind: number, shown: boolean) => Buffer | undefined {
    const expected = this.#expected
    let next = 0
    return (kind, shown) => {
      if (kind === backendType.row || kind === backendType.complete) onRow?.()
      if (kind === backendType.row) return undefined
      const item = expected[next++]
      if (item?.kind === 'execute' && shown) {
        if (item.notice) core.out.push(item.notice)
        if (item.ineffective && core.state === 'implicit') core.out.push(noBlockNotice(item.ineffective))
      }
      if (item === undefined || kind === backendType.error) return undefined
      this.#completed(core, item, shown)
      if (item.kind === 'hidden') return nothing
      return item.kind === 'execute' && kind === backendType.complete ? originalCompletionOf(item.plan) : undefined
    }
  }

  #completed(core: Core, item: Expected, shown: boolean): void {
    if (item.kind === 'parse') {
      core.names.parsed(item.name, item.statement)
      if (item.name === '') return
      this.parsed.push(item.name)
      if (!shown) this.unseen.push(item.name)
    } else if (item.kind === 'close') {
      if (item.statementName !== undefined) core.names.forget(item.statementName)
    } else if (item.kind === 'execute') recordSuccess(core, item.plan)
  }
}

/**
 * Sends a prepare-only segment while a conflict error is pending, as if the transaction were still open. Returns false
 * if a message failed. The abort may have caused that failure, so the client receives the conflict error instead.
 * @throws as Core.exchange
 */
export async function prepareWithPendingError(core: Core, segment: Segment): Promise<boolean> {
  const options = { show: true, track: segment.track(core), error: () => undefined }
  const answer = await core.prepare(segment.take(true), options)
  if (answer.error) await reportPendingError(core, undefined)
  return !answer.error
}
