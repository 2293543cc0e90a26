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
import { rewriteResponse } from './response-rewriting.ts'
import type { ClassifiedStatement } from '../../statement/contract.ts'
import { ownCommitOf, type Plan } from '../../statement/plan.ts'

/** One expected completion, in order. */
export type Expected =
  | { readonly kind: 'parse'; readonly name: string; readonly statement: ClassifiedStatement }
  | { readonly kind: 'bind' }
  /** The response to one of the agent's messages. */
  | { readonly kind: 'hidden' }
  | { readonly kind: 'close'; readonly statementName: string | undefined }
  | { readonly kind: 'execute'; readonly plan: Plan }

const executeType = typeByte('E')
const nothing = Buffer.alloc(0)

export class Segment {
  readonly #slices: Buffer[] = []
  readonly #expected: Expected[] = []
  bytes = 0
  /** True if a statement in the segment must run inside an implicit or explicit transaction. */
  needsImplicit = false
  /** True if the segment creates or uses a portal. If the batch continues, the transaction must survive the Sync. */
  usesPortal = false
  /** The statement that the segment parses, binds or describes. `several` also stands for unknown code. */
  #analyzed: ClassifiedStatement | 'several' | undefined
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

  /** True if the segment begins or ends a transaction. Such a statement is always its last. */
  get controls(): boolean {
    const last = this.runs.at(-1)
    return last !== undefined && (last.kind === 'begin' || last.kind === 'end' || ownCommitOf(last) !== undefined)
  }

  /** Records that the server will analyze or plan the statement, which may take the transaction's snapshot. */
  analyzes(statement: ClassifiedStatement | undefined): void {
    this.#analyzed = statement && (this.#analyzed ?? statement) === statement ? statement : 'several'
  }

  /** Returns true if the segment has messages for a statement other than the plan's. */
  hasOtherStatementThan({ statement }: Plan): boolean {
    return this.#analyzed !== undefined && this.#analyzed !== statement
  }

  execute(bytes: Buffer, plan: Plan): void {
    this.runs.push(plan)
    this.push(bytes, { kind: 'execute', plan })
  }

  /** Runs `sql` in place of the plan's portal. The client receives only the response to the Execute. */
  executeInstead(sql: string, plan: Plan): void {
    for (const message of agentStatementMessages(sql)) {
      if (message[0] === executeType) this.execute(message, plan)
      else this.push(message, { kind: 'hidden' })
    }
  }

  push(bytes: Buffer, expected?: Expected): void {
    const last = this.#slices.at(-1)
    this.knownResponses = undefined
    this.bytes += bytes.length
    if (expected) this.#expected.push(expected)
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
   * result of a SHOW of the read-only guard with the client's requested value.
   * @param onRow called for each row and at each statement's end, before the client sees it
   */
  track(core: Core, onRow?: () => void): (kind: number, shown: boolean) => Buffer | undefined {
    const expected = this.#expected
    let next = 0
    return (kind, shown) => {
      if (kind === backendType.error) {
        next = expected.length
        return undefined
      }
      const item = expected[next]
      if (kind === backendType.row || kind === backendType.complete) onRow?.()
      const instead = item?.kind === 'execute' ? rewriteResponse(core, item.plan, kind) : undefined
      if (kind === backendType.row) return instead
      next++
      if (item) this.#completed(core, item, shown)
      return item?.kind === 'hidden' ? nothing : instead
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
  const options = { show: true, ready: false, track: segment.track(core), error: () => undefined }
  const answer = await core.prepare(segment.take(true), options)
  if (answer.error) await reportPendingError(core, undefined)
  return !answer.error
}
