/**
 * Group commit: selects the queued appends for the next write and encodes them.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { position as asPosition } from '../../core/ids.ts'
import type { Position } from '../../core/ids.ts'
import type { AppendId } from '../../core/writeset.ts'
import type { Admissions } from '../admission.ts'
import { payloadBytesMax } from '../contract.ts'
import { encodeRecord, fitsU48, recordHeaderBytes } from './record.ts'
import { addIndexPoint } from './segment.ts'
import type { Segment } from './segment.ts'

/** The result of an append. */
export type AppendOutcome =
  | { readonly ok: true; readonly position: Position }
  | { readonly ok: false; readonly error: AllwriteError }

/** A queued append. `done` is called exactly once. */
export interface Request {
  readonly id: AppendId
  readonly payload: Uint8Array
  readonly done: (outcome: AppendOutcome) => void
}

interface Answer {
  readonly request: Request
  readonly position: Position
}

/** A group that is ready to be written. */
export interface Group {
  readonly bytes: Buffer
  /** The position of the group's first entry. */
  readonly first: number
  /** The append ids of the group's entries, in order. */
  readonly ids: readonly AppendId[]
  /** The requests to acknowledge once the group is durable: its own appends, and repeats of earlier ones. */
  readonly answers: readonly Answer[]
}

/**
 * The maximum size of one write in bytes, which bounds a group's latency. Further appends wait for the next write. A
 * single entry may exceed it.
 */
export const groupBytesMax = 8 * 1024 * 1024

/** Returns the encoded size of a request's record, in bytes. */
export const recordBytes = ({ payload }: Request): number => recordHeaderBytes + payload.length

/**
 * Returns whether `bytes` more bytes fit in the segment after `before` pending bytes. An empty segment accepts any
 * size.
 */
export const fitsSegment = (segment: Segment, segmentBytes: number, bytes: number, before: number): boolean => {
  const used = segment.end - segment.headerBytes + before
  return used === 0 || used + bytes <= segmentBytes
}

/**
 * Classifies the queued requests in order, until the write or the segment is full, and accepts and encodes the new
 * ones. Returns the group, the number of requests consumed, and the requests to reject.
 */
export const admitGroup = (
  requests: readonly Request[],
  into: { admissions: Admissions; segment: Segment; segmentBytes: number; first: number },
): { group: Group; taken: number; refusals: { request: Request; error: AllwriteError }[] } => {
  const { admissions, segment, segmentBytes, first } = into
  const answers: Answer[] = []
  const news: Answer[] = []
  const refusals: { request: Request; error: AllwriteError }[] = []
  let size = 0
  let taken = 0
  for (const request of requests) {
    const error = validateAppend(request)
    const result = error === undefined ? admissions.classify(request.id) : ({ kind: 'refused', error } as const)
    if (result.kind === 'new') {
      const bytes = recordBytes(request)
      if ((size > 0 && size + bytes > groupBytesMax) || !fitsSegment(segment, segmentBytes, bytes, size)) break
      const position = asPosition(first + news.length)
      admissions.accept(request.id, position)
      news.push({ request, position })
      answers.push({ request, position })
      size += bytes
    } else if (result.kind === 'repeat') {
      answers.push({ request, position: result.position })
    } else {
      refusals.push({ request, error: result.error })
    }
    taken++
  }
  const bytes = Buffer.allocUnsafe(size)
  let at = 0
  news.forEach(({ request: { id, payload }, position }, place) => {
    addIndexPoint(segment, position, segment.end + at)
    at = encodeRecord(bytes, at, segment.salt, position, id, place, payload)
  })
  return { group: { bytes, first, ids: news.map(({ request }) => request.id), answers }, taken, refusals }
}

/** Returns the error for a request that is invalid regardless of the journal's state, or undefined if it is valid. */
export const validateAppend = ({ id, payload }: Request): AllwriteError | undefined => {
  if (payload.length > payloadBytesMax) {
    const message = `an append of ${payload.length} bytes exceeds the limit of ${payloadBytesMax}`
    return new AllwriteError('too_large', message)
  }
  return fitsU48(id.number) ? undefined : new AllwriteError('protocol', `append number ${id.number} is out of range`)
}
