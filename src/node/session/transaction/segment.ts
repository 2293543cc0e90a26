/**
 * A part of an extended batch that is sent with one Sync. It holds the client's bytes, merged where they are adjacent,
 * and the completion messages expected from the backend.
 *
 * @module
 */
import { joinBytesMax } from '../../../wire/direct-io.ts'
import { backendType } from '../../../wire/pgwire/frames.ts'
import { sync } from '../../../wire/pgwire/messages.ts'
import { agentStatementMessages } from '../backend/agent-statements.ts'
import type { Core } from '../core/core.ts'
import type { UnnamedStatement } from '../protocol/names.ts'
import { recordSuccess } from './effects.ts'
import { originalCompletionOf } from './response-rewriting.ts'
import type { ClassifiedStatement } from '../../statement/contract.ts'
import { type Plan } from '../../statement/plan.ts'
import { noBlockNotice } from '../protocol/errors.ts'
import { ProtocolState } from '../../../wire/pgwire/protocol-state.ts'

/** A message, and what the agent must do when the server has answered it. */
interface Sent extends Notices {
  readonly kind: (typeof kinds)[keyof typeof kinds]
  /** True if the agent has added the message, so that the client must not see its response. */
  readonly isHidden?: boolean
  /** The prepared statement that it creates or closes. */
  readonly name?: string | undefined
  readonly statement?: ClassifiedStatement | undefined
  readonly unnamed?: UnnamedStatement | undefined
  readonly plan?: Plan
  /** True if the client's next message is a Parse of the unnamed statement. */
  precedesUnnamed?: boolean
}

const kinds = { P: 'parse', B: 'bind', D: 'describe', C: 'close', E: 'execute', S: 'sync' } as const

/** The agent's notices that precede a statement's completion or error. */
interface Notices {
  readonly notice?: Buffer | undefined
  /** The command about which the server warns, unless it runs after the agent's BEGIN. */
  readonly ineffective?: string | undefined
}

/** The agent observes how code changes the read-only setting, and computes how SET and savepoints do. */
const trackingOf = ({ kind, readOnlyEffect }: Plan): 'use' | 'set' | undefined =>
  kind === 'savepoint' ? 'set' : readOnlyEffect?.kind

const keepsSettings = ({ statement }: Plan): boolean =>
  statement?.kind === 'write' ? !statement.opaque : statement?.kind === 'readOnly' || statement?.kind === 'empty'

const nothing = Buffer.alloc(0)

/** The named statements that a batch has prepared, and whether the client has received each ParseComplete. */
export type ParsedNames = Map<string, boolean>

export class Segment {
  readonly #slices: Buffer[] = []
  readonly #protocol = new ProtocolState<Sent>(() => undefined)
  readonly #parsed: ParsedNames
  bytes = 0
  /** True if the segment creates or uses a portal. */
  usesPortal = false
  /** The Bind of a statement that cannot run in a transaction block, if the segment has no other portal and can repeat it. */
  repeatableBind: Buffer | undefined
  mayChangeSettings = false
  /** True if the segment parses or closes the unnamed statement. */
  replacesUnnamed = false
  /** The last message whose response the client expects. */
  #lastVisible: Sent | undefined
  #tracking: ReturnType<typeof trackingOf>
  /** The plans that the segment executes. */
  readonly runs: Plan[] = []

  /**
   * If the segment only binds a COMMIT and describes its portal, the responses to it. The agent runs the COMMIT itself, so
   * the server need not see such a segment.
   */
  knownResponses: readonly Buffer[] | undefined

  constructor(parsed: ParsedNames) {
    this.#parsed = parsed
  }

  get empty(): boolean {
    return this.#slices.length === 0
  }

  /**
   * Call it before the client's Parse of the unnamed statement. That Parse destroys the previous statement even if it fails, but
   * not if an earlier message does.
   */
  beforeUnnamedParse({ names }: Core): void {
    if (this.#lastVisible) this.#lastVisible.precedesUnnamed = true
    else names.forget('')
  }

  /** Returns true if the plan needs another round trip, because the server reports the read-only setting only once in each. */
  excludes(plan: Plan): boolean {
    return this.#tracking !== undefined && (trackingOf(plan) ?? this.#tracking) !== this.#tracking
  }

  execute(bytes: Buffer, plan: Plan, notices?: Notices): void {
    this.runs.push(plan)
    this.mayChangeSettings ||= !keepsSettings(plan)
    this.#tracking ??= trackingOf(plan)
    this.push(bytes, { kind: 'execute', plan, ...notices })
  }

  /** Runs the agent's own SQL. If it replaces a plan's portal, the client receives the response to the Execute. */
  executeOwn(sql: string, plan?: Plan): void {
    for (const message of agentStatementMessages(sql)) {
      const kind = kinds[message.toString('latin1', 0, 1) as keyof typeof kinds]
      if (plan && kind === 'execute') this.execute(message, plan)
      else this.push(message, { kind, isHidden: true })
    }
  }

  push(bytes: Buffer, sent: Sent): void {
    const last = this.#slices.at(-1)
    this.knownResponses = undefined
    this.bytes += bytes.length
    this.#protocol.send(sent)
    if (!sent.isHidden) this.#lastVisible = sent
    this.replacesUnnamed ||= sent.name === ''
    if (sent.kind !== 'describe') this.repeatableBind = undefined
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

  /** Returns the bytes to send. If `end`, appends the agent's Sync, which otherwise follows the COPY data. */
  take(end: boolean): Buffer | readonly Buffer[] {
    if (end) this.push(sync, { kind: 'sync' })
    else this.#protocol.send({ kind: 'sync' })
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
    return (kind, shown) => {
      if (kind === backendType.row || kind === backendType.complete) onRow?.()
      if (kind === backendType.row) return undefined
      const sent = this.#protocol.current
      this.#protocol.receive(kind)
      if (shown && sent?.notice) core.out.push(sent.notice)
      if (shown && sent?.ineffective && core.state === 'implicit') core.out.push(noBlockNotice(sent.ineffective))
      // The client will not learn that the server has replaced or closed its unnamed statement.
      if (!shown && sent?.name === '') core.names.deferUnnamed(core.names.unnamed)
      if (sent === undefined || kind === backendType.error) return undefined
      if (shown || sent.name !== '') this.#completed(core, sent, shown)
      if (shown && sent.precedesUnnamed) core.names.forget('')
      if (sent.isHidden) return nothing
      return sent.plan && kind === backendType.complete ? originalCompletionOf(sent.plan) : undefined
    }
  }

  #completed(core: Core, { name, statement, unnamed, plan }: Sent, shown: boolean): void {
    if (plan) recordSuccess(core, plan)
    if (name === undefined) return
    if (unnamed) return core.names.parsedUnnamed(unnamed)
    if (statement === undefined) return core.names.forget(name)
    core.names.parsed(name, statement)
    this.#parsed.set(name, shown)
  }
}
