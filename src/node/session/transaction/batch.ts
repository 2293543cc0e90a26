/**
 * Collects the client's extended-protocol messages up to a Sync, a Flush, a Query or a size limit.
 *
 * @module
 */
import { setImmediate as nextTurn } from 'node:timers/promises'
import { typeByte } from '../../../wire/pgwire/frames.ts'
import { readBind, readExecute, readParse, readQuery, readTarget } from '../../../wire/pgwire/messages.ts'
import { ClientGone } from './copy.ts'
import { longTextMin } from '../../../wire/sql-length.ts'
import { decodeAndClassify } from '../core/decode-sql.ts'
import type { Core } from '../core/core.ts'
import type { ClientFrame } from '../../../login/client-input.ts'
import { requestBytesMax } from './retry.ts'
import type { ClassifiedStatement } from '../../statement/contract.ts'

/** Type bytes of the messages that a batch is made of. */
export const batchTypes = {
  parse: typeByte('P'),
  bind: typeByte('B'),
  describe: typeByte('D'),
  execute: typeByte('E'),
  close: typeByte('C'),
  flush: typeByte('H'),
  sync: typeByte('S'),
  query: typeByte('Q'),
  call: typeByte('F'),
  copyData: typeByte('d'),
  copyDone: typeByte('c'),
  copyFail: typeByte('f'),
  terminate: typeByte('X'),
} as const

const type = batchTypes

/** Returns true for a message type of the extended protocol. */
export const isExtended = (kind: number): boolean =>
  kind === type.parse ||
  kind === type.bind ||
  kind === type.describe ||
  kind === type.execute ||
  kind === type.close ||
  kind === type.flush ||
  kind === type.sync

/**
 * Returns the kind of statement that a message runs or is about to run, or `nothing` if the message only prepares.
 *
 * Drivers prepare statements on first use, in the middle of a transaction, and few expect 40001 at that point. While a
 * conflict error is pending, Parse, Close and Describe of statements are therefore answered as if the transaction were
 * still open (Core.prepare). Their names are resolved outside the transaction, as after its ROLLBACK. The server
 * resolves them again if the search path differs when the statement runs.
 */
export function statementKindOf(
  core: Core,
  { type: kind, bytes }: ClientFrame,
): ClassifiedStatement['kind'] | 'nothing' | undefined {
  switch (kind) {
    case type.bind:
      return core.names.statement(readBind(bytes).statement)?.kind
    case type.execute:
      return core.names.portal(readExecute(bytes))?.kind
    case type.describe:
    case type.close: {
      const target = readTarget(bytes)
      return target.kind === 'S' ? 'nothing' : core.names.portal(target.name)?.kind
    }
    default:
      return 'nothing'
  }
}

/** Returns the statement of the request that begins with `first`, if all of the request has arrived and it has only one. */
export function onlyStatementOf(core: Core, first: ClientFrame): ClassifiedStatement | undefined {
  const only = (sql: Buffer): ClassifiedStatement | undefined => {
    // The classification of a long string may not be ready yet.
    if (sql.length >= longTextMin) return undefined
    const { statements } = decodeAndClassify(core, sql)
    return statements.length === 1 ? statements[0] : undefined
  }
  if (first.type === type.query) return only(readQuery(first.bytes))
  const found: (ClassifiedStatement | undefined)[] = []
  let parsed: string | undefined
  for (let at = 0, frame: ClientFrame | undefined = first; frame?.type !== type.sync; frame = core.input.peek(at++)) {
    if (frame === undefined || frame.type === type.query || found.length > 1) return undefined
    if (frame.type === type.parse) {
      const { name, sql } = readParse(frame.bytes)
      parsed = name
      found.push(only(sql))
    } else if (frame.type === type.bind) {
      const { statement } = readBind(frame.bytes)
      if (statement !== parsed) found.push(core.names.statement(statement))
    } else if (frame.type === type.execute && found.length === 0)
      found.push(core.names.portal(readExecute(frame.bytes)))
  }
  return found.length === 1 ? found[0] : undefined
}

const cleansUp = (statement: ClassifiedStatement | undefined): boolean =>
  statement !== undefined && (statement.kind === 'empty' || /^(?:DEALLOCATE|CLOSE CURSOR)/.test(statement.tag))

/** Returns true for a message whose SQL is empty, or only deallocates statements and closes cursors. */
export function isCleanUp(core: Core, { type: kind, bytes }: ClientFrame): boolean {
  if (kind === type.bind) return cleansUp(core.names.statement(readBind(bytes).statement))
  if (kind !== type.query && kind !== type.parse) return false
  return decodeAndClassify(core, kind === type.query ? readQuery(bytes) : readParse(bytes).sql).statements.every(
    cleansUp,
  )
}

/** The size in bytes above which a batch is forwarded before its Sync arrives, as if the client had sent Flush. */
export const batchBytesMax = requestBytesMax

/** The collected frames of a batch, in order. */
export interface Batch {
  readonly frames: ClientFrame[]
  /** True if the frames include the batch's Sync. */
  readonly complete: boolean
}

interface Collected extends Batch {
  complete: boolean
  bytes: number
}

/**
 * Collects frames from `first` up to a Sync, Flush or Query, or to the size limit. Returns a promise only if it must
 * wait for the client. @throws ClientGone
 */
export function collectBatch(core: Core, first: ClientFrame): Batch | Promise<Batch> {
  const batch: Collected = { frames: [first], complete: false, bytes: first.bytes.length }
  return fill(core, batch, first) ? batch : fillSlowly(core, batch)
}

/** Adds the frames that have already arrived. Returns false if more are needed. */
function fill(core: Core, batch: Collected, first: ClientFrame): boolean {
  for (let frame: ClientFrame | undefined = first; frame; frame = core.input.take()) {
    if (frame !== first) add(batch, frame)
    batch.complete = frame.type === type.sync
    if (batch.complete || frame.type === type.flush || frame.type === type.query || frame.type === type.call)
      return true
    if (batch.bytes > batchBytesMax) return true
  }
  return false
}

async function fillSlowly(core: Core, batch: Collected): Promise<Batch> {
  for (;;) {
    const next = await core.input.next()
    if (!next) throw new ClientGone()
    add(batch, next)
    if (fill(core, batch, next)) return batch
  }
}

function add(batch: Collected, frame: ClientFrame): void {
  if (frame.type === type.terminate) throw new ClientGone()
  batch.frames.push(frame)
  batch.bytes += frame.bytes.length
}

/** The number of messages of one batch to process before yielding to other sessions. They take a few milliseconds. */
const framesPerTick = 1_000

/** Reads a batch: first the collected frames, then any further frames from the client. */
export class BatchReader {
  readonly #core: Core
  /** The collected frames. Those from `#at` on are unread. Only the last one can be a Sync. */
  #frames: readonly ClientFrame[] = []
  #at = 0
  /** True once the client's Sync has been read. */
  synced = false

  constructor(core: Core) {
    this.#core = core
  }

  /** Starts, or restarts, reading at the batch's first frame. */
  start({ frames }: Batch): void {
    this.#frames = frames
    this.#at = 0
    this.synced = false
  }

  /** Returns the next frame, as a promise only if it must wait. @throws ClientGone */
  next(): ClientFrame | Promise<ClientFrame> {
    const collected = this.take()
    // Yield to other sessions: a batch can have a hundred thousand messages.
    if (collected) return this.#at % framesPerTick === 0 ? nextTurn(collected) : collected
    return this.#more()
  }

  async #more(): Promise<ClientFrame> {
    const frame = this.#core.input.take() ?? (await this.#core.input.next())
    if (!frame || frame.type === type.terminate) throw new ClientGone()
    return frame
  }

  /** Returns the next collected frame, if there is one. */
  take(): ClientFrame | undefined {
    const frame = this.#frames[this.#at]
    if (frame) this.#at++
    return frame
  }

  get isAtSync(): boolean {
    return (this.#frames[this.#at] ?? this.#core.input.peek(0))?.type === type.sync
  }

  /** True if the client has sent its Sync, and so waits only for the end of the batch. */
  get hasSync(): boolean {
    return this.synced || (this.#at < this.#frames.length && this.#frames.at(-1)?.type === type.sync)
  }

  /** Discards the client's messages up to its Sync, after an error has been sent. */
  async skip(): Promise<void> {
    if (!this.hasSync) {
      this.#core.out.release()
      this.#core.out.flush()
    }
    while (!this.synced) this.synced = (await this.next()).type === type.sync
  }
}
