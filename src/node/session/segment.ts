/**
 * A stretch of an extended batch that is sent with one Sync: the client's bytes, joined where they are neighbours, and what
 * the backend will answer to each message that counts.
 *
 * @module
 */
import { joinBytesMax } from '../../wire/pgwire/conversation.ts'
import { backendType } from '../../wire/pgwire/frames.ts'
import { sync } from '../../wire/pgwire/messages.ts'
import type { Core } from './core.ts'
import { tellOwed } from './executor.ts'
import { shownInstead } from './shown.ts'
import type { ClassifiedStatement } from '../statement/contract.ts'
import type { Plan } from '../statement/plan.ts'

/** One expected completion, in order. */
export type Expected =
  | { readonly kind: 'parse'; readonly name: string; readonly statement: ClassifiedStatement }
  | { readonly kind: 'bind' }
  | { readonly kind: 'close'; readonly statementName: string | undefined }
  | { readonly kind: 'execute'; readonly plan: Plan }

export class Segment {
  readonly #slices: Buffer[] = []
  readonly #expected: Expected[] = []
  bytes = 0
  /** Something in it must not run outside a transaction of ours or the client's. */
  needsWrap = false
  /** A portal is made or run: its transaction must outlive the Sync if more follows. */
  usesPortal = false
  /** Named statements that the server has parsed: in the way of a retry. */
  readonly parsed: string[] = []
  /** Those of them whose ParseComplete an abort has kept from the client: for it they do not exist. */
  readonly unseen: string[] = []
  /** What it runs. */
  readonly runs: Plan[] = []

  get empty(): boolean {
    return this.#slices.length === 0
  }

  /** It begins or ends a transaction by itself. */
  get controls(): boolean {
    return this.runs.some(({ kind }) => kind === 'begin' || kind === 'end')
  }

  execute(bytes: Buffer, plan: Plan): void {
    this.runs.push(plan)
    this.push(bytes, { kind: 'execute', plan })
  }

  push(bytes: Buffer, expected?: Expected): void {
    const last = this.#slices.at(-1)
    this.bytes += bytes.length
    if (expected) this.#expected.push(expected)
    if (last && last.buffer === bytes.buffer && last.byteOffset + last.length === bytes.byteOffset) {
      this.#slices[this.#slices.length - 1] = Buffer.from(last.buffer, last.byteOffset, last.length + bytes.length)
    } else this.#slices.push(bytes)
  }

  /** Only Parse, Close and Describe of statements: nothing of it runs, so it needs no transaction and loses none. */
  get onlyPrepares(): boolean {
    return !this.usesPortal && this.runs.length === 0
  }

  /** The bytes to send; `end`: with our Sync behind. */
  take(end: boolean): Buffer | readonly Buffer[] {
    if (end) this.push(sync)
    const [first] = this.#slices
    if (first && this.#slices.length === 1) return first
    return this.bytes <= joinBytesMax ? Buffer.concat(this.#slices) : this.#slices
  }

  /**
   * Follows the backend's answers: names become known when they are; a SHOW of the guard is answered by the wish.
   * @param onRow told of each row, and of each statement's end, before the client sees it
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
      const instead = item?.kind === 'execute' ? shownInstead(core, item.plan, kind) : undefined
      if (kind === backendType.row) return instead
      next++
      if (item) this.#completed(core, item, shown)
      return instead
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
    } else if (item.kind === 'execute') core.changeWish(item.plan)
  }
}

/**
 * Sends one that only prepares, while its client has not heard of the loss of its transaction: as if that stood. False: something failed, which it may
 * do because the transaction is lost, and that is what the client has been told. @throws as Core.exchange
 */
export async function prepareOwed(core: Core, segment: Segment): Promise<boolean> {
  const options = { show: true, ready: false, track: segment.track(core), error: () => undefined }
  const answer = await core.prepare(segment.take(true), options)
  if (answer.error) await tellOwed(core, undefined)
  return !answer.error
}
