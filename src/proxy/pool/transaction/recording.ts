/**
 * Records the data needed to replay a transaction transparently: the client's messages, and a digest of the responses.
 *
 * @module
 */
import { createHash, type Hash } from 'node:crypto'
import type { ClientFrame } from '../../../login/client-input.ts'
import { maskDescription } from '../messages/responses.ts'
import { ClientView } from '../messages/client-view.ts'
import type { SessionState } from '../state/state.ts'
import { RequestSummary } from './request-summary.ts'

/**
 * The maximum size of the recorded client messages of one transaction, in bytes. A larger transaction is not replayed.
 */
export const recordedBytesMax = 1024 * 1024
/** The same limit if replay is turned off. Only a transaction that imports a snapshot is then replayed. */
export const importBytesMax = 4 * 1024
/** Responses up to this size, in bytes, are buffered as they are and hashed only if the transaction continues. */
const keptBytesMax = 16 * 1024
/**
 * A completed request's response is kept up to this size, in bytes, in case inserted rows must be restored
 * (restore-rows.ts).
 */
const settledBytesMax = 2048

/**
 * The response that the client has received for one request so far. It excludes parameter reports, notices,
 * notifications and node-specific OIDs.
 */
class DeliveredResponse {
  bytes = 0
  #kept: Buffer[] = []
  /** The offsets of the RowDescriptions in the buffered data. */
  #descriptions: number[] = []
  #keptBytes = 0
  #hash: Hash | undefined
  /** The current slice, which the next one extends if it is contiguous. */
  #run: Buffer | undefined
  #runStart = 0
  #runEnd = 0

  /** @param isDescription true if the slice is a complete RowDescription */
  add(buffer: Buffer, start: number, end: number, isDescription: boolean): void {
    if (isDescription) this.#descriptions.push(this.#keptBytes)
    this.bytes += end - start
    this.#keptBytes += end - start
    if (buffer === this.#run && start === this.#runEnd) this.#runEnd = end
    else {
      this.#endRun()
      this.#run = buffer
      this.#runStart = start
      this.#runEnd = end
    }
    if (this.#keptBytes > keptBytesMax) this.#digestKept()
  }

  /** Releases the references to the socket's buffers. */
  settle(): void {
    this.#endRun()
    if (this.#hash || this.#keptBytes > settledBytesMax) this.#digestKept()
    else this.#kept = [this.#comparable()]
  }

  /** The whole response after `settle`, or undefined if it was too long. */
  get answer(): Buffer | undefined {
    return this.#hash || this.#descriptions.length > 0 ? undefined : Buffer.concat(this.#kept)
  }

  /** Returns the digest of all data added so far. */
  digest(): string {
    // A short response stays available, because a later replay may need it too.
    const { answer } = this
    if (answer && this.#run === undefined) return createHash('sha256').update(answer).digest('hex')
    return this.#digestKept().copy().digest('hex')
  }

  #endRun(): void {
    if (this.#run) this.#kept.push(this.#run.subarray(this.#runStart, this.#runEnd))
    this.#run = undefined
  }

  /** Returns a copy of the buffered data with node-specific OIDs masked. */
  #comparable(): Buffer {
    const whole = Buffer.concat(this.#kept, this.#keptBytes)
    for (const start of this.#descriptions) maskDescription(whole, start)
    this.#descriptions = []
    return whole
  }

  #digestKept(): Hash {
    this.#endRun()
    const hash = (this.#hash ??= createHash('sha256'))
    if (this.#descriptions.length > 0) hash.update(this.#comparable())
    else for (const slice of this.#kept) hash.update(slice)
    this.#kept = []
    this.#keptBytes = 0
    return hash
  }
}

/** A replay repeats the notices of its statement beyond this number. */
const noticesMax = 1_000

/** The notices that follow the last delivered response. A replay produces them again after it has caught up. */
export class TrailingNotices {
  readonly #digests: string[] = []
  #next = 0

  /** Call it before each replay. */
  rewind(): void {
    this.#next = 0
  }

  /** Records a notice. Returns false if the client has received it from an earlier attempt. */
  isNew(notice: Buffer): boolean {
    if (this.#next >= noticesMax) return true
    const digest = createHash('sha256').update(notice).digest('base64')
    const earlier = this.#digests[this.#next]
    this.#digests[this.#next++] = digest
    return earlier !== digest
  }
}

/** One request: a Query, a function call, or extended-protocol messages up to a Sync. */
export interface RecordedRequest {
  readonly frames: ClientFrame[]
  readonly delivered: DeliveredResponse
  readonly view: ClientView
  notices: TrailingNotices | undefined
  /** The number of connections lost while this request was running. */
  losses: number
  /** The tags of transaction control in the response so far, each at its last occurrence. */
  controlTags: readonly ('BEGIN' | 'COMMIT' | 'ROLLBACK')[]
  /** The number of statements before the last of those tags. */
  lastControlAt: number
  /** True if the client lacks only the ReadyForQuery, which reports no open transaction. */
  isComplete: boolean
  /** Replaces `frames` if the request is too large. */
  summary: RequestSummary | undefined
}

export function summaryOf({ frames, summary }: RecordedRequest, state: SessionState): RequestSummary {
  if (summary) return summary
  const made = new RequestSummary()
  for (const frame of frames) made.add(frame, state.statements)
  return made
}

const newRecordedRequest = (): RecordedRequest => ({
  frames: [],
  delivered: new DeliveredResponse(),
  view: new ClientView(),
  notices: undefined,
  losses: 0,
  controlTags: [],
  lastControlAt: 0,
  isComplete: false,
  summary: undefined,
})

/**
 * What a replay would repeat: a call to an external service (ADR 80), the commit of an earlier transaction, a cancelled
 * statement, a failed request whose COMMIT would run if it succeeded this time, a change to a session-level lock, the acquisition of
 * a transaction-level one, or a COPY that failed before the end of its data, the rest of which is not recorded.
 */
export type NoReplayReason =
  | 'external call'
  | 'commit'
  | 'cancel'
  | 'failed request'
  | 'advisory lock'
  | 'transaction lock'
  | 'failed copy'

/** The requests of one transaction. The running request is the last. */
export class Recording {
  requests: RecordedRequest[] = []
  /**
   * True if the transaction cannot be replayed. Only the running request is then kept, unless it is too large itself,
   * because it may end the transaction block.
   */
  lost = false
  /** True if a request is known that is not a set-up statement, such as BEGIN or SET. */
  hasRunStatement = false
  /** Why the transaction cannot be replayed, if the reason is not its size. */
  noReplayReason: NoReplayReason | undefined
  /** True if a response has the tag of a COMMIT. */
  hasCommitTag = false
  #bytes = 0

  begin(): RecordedRequest {
    const request = newRecordedRequest()
    if (this.lost) {
      this.requests = []
      this.#bytes = 0
    }
    this.requests.push(request)
    return request
  }

  add(request: RecordedRequest, frame: ClientFrame, state: SessionState, bytesMax: number): void {
    request.view.sent(frame)
    this.#bytes += frame.bytes.length
    if (this.#bytes <= bytesMax) {
      request.frames.push(frame)
      return
    }
    this.lost = true
    request.summary = summaryOf(request, state)
    request.summary.add(frame, state.statements)
    for (const one of this.requests) one.frames.length = 0
  }

  /** Records that the transaction cannot be replayed. */
  forbid(reason: NoReplayReason): void {
    this.lost = true
    if (this.noReplayReason !== 'commit') this.noReplayReason = reason
  }
}

/**
 * Compares a request's replayed response with the original. A completed request must produce the same bytes. An
 * interrupted request must reproduce the part that the client has received, and the rest is new.
 */
export class ReplayComparison {
  /** True if the client has not received the request's whole response. */
  readonly open: boolean
  /** The status of a ReadyForQuery that arrived before the comparison ended. */
  ready: number | undefined
  readonly #expected: DeliveredResponse
  readonly #seen = new DeliveredResponse()
  /** The replayed response of a request that had completed. */
  readonly #replayed: Buffer[] = []
  #replayedBytes = 0
  #more = false

  constructor(expected: DeliveredResponse, open: boolean) {
    this.#expected = expected
    this.open = open
  }

  /** The replayed response, or undefined if it is too long. */
  get answer(): Buffer | undefined {
    return this.#replayedBytes <= settledBytesMax ? Buffer.concat(this.#replayed) : undefined
  }

  /** True if the replay has produced as many bytes as the client had received. */
  get complete(): boolean {
    return this.#seen.bytes === this.#expected.bytes
  }

  /** True if the replay has produced exactly the bytes that the client had received. */
  get equal(): boolean {
    return this.complete && !this.#more && this.#seen.digest() === this.#expected.digest()
  }

  /** True if the responses can no longer match. */
  get failed(): boolean {
    return (this.ready !== undefined || this.complete) && !this.equal
  }

  /** Consumes the bytes that correspond to the part already delivered, and returns the offset of the rest. */
  take(buffer: Buffer, start: number, end: number, isDescription: boolean): number {
    if (!this.open && (this.#replayedBytes += end - start) <= settledBytesMax)
      this.#replayed.push(Buffer.from(buffer.subarray(start, end)))
    const taken = Math.min(end - start, this.#expected.bytes - this.#seen.bytes)
    if (taken > 0) this.#seen.add(buffer, start, start + taken, isDescription && start + taken === end)
    if (!this.open && start + taken < end) this.#more = true
    return start + taken
  }
}
