/**
 * Allwrite's own messages with which a pool runs a request on a node only under conditions (ADR 88). The agent *declines* a
 * request that does not meet them before it runs any part of it, and the pool sends it to another node.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { frame } from './messages.ts'

export const PlacementFlag = {
  /** Decline the request unless it provably only reads. */
  onlyReads: 0x01,
  /** Decline the request if the node lags, instead of waiting. */
  mayMove: 0x02,
  /** The request must see all commits in the journal, because another proxy may have acknowledged them. */
  latest: 0x04,
  /** From now on, the connection uses this node as its database's write node. Decline the request if it is not (ADR 97). */
  claims: 0x08,
  /** Report the CPU time of the transaction that the request begins. */
  measures: 0x10,
} as const

/** The SQLSTATEs of the errors with which an agent declines a request. */
export const declinedStates = { mayWrite: 'AW010', behind: 'AW011', notWriteNode: 'AW012' } as const

/** The conditions for the next request. */
export interface Placement {
  readonly flags: number
  /** A position that the session has seen on another node. The request needs it at every consistency level. */
  readonly seen: number
}

export const placementBytes = 14

export function placementMessage({ flags, seen }: Placement): Buffer {
  const body = Buffer.allocUnsafe(placementBytes - 5)
  body[0] = flags
  body.writeDoubleBE(seen, 1)
  return frame('o', body)
}

/** Reads the message that begins at `start`. @throws AllwriteError protocol */
export function readPlacement(bytes: Buffer, start = 0): Placement {
  const seen = bytes.readUInt32BE(start + 1) === placementBytes - 1 ? bytes.readDoubleBE(start + 6) : Number.NaN
  if (!Number.isSafeInteger(seen) || seen < 0) throw new AllwriteError('protocol', 'invalid message format')
  return { flags: bytes[start + 5] ?? 0, seen }
}

const mobilities = ['free', 'movable', 'moving', 'immovable'] as const

/** Whether the session that uses a connection can leave the node in a planned move (ADR 97). */
export interface Pins {
  /** `free`: the session is not pinned. `movable`: the pool can recreate its state on another node. */
  readonly mobility: (typeof mobilities)[number]
  /** The state that cannot move, for the operator. */
  readonly reasons: string
}

export const noPins: Pins = { mobility: 'free', reasons: '' }

export const pinsMessage = ({ mobility, reasons }: Pins): Buffer =>
  frame('m', Buffer.concat([Buffer.of(mobilities.indexOf(mobility)), Buffer.from(reasons)]))

/** @throws AllwriteError protocol */
export function readPins(bytes: Buffer): Pins {
  const mobility = mobilities[bytes[5] ?? -1]
  if (mobility === undefined) throw new AllwriteError('protocol', 'invalid message format')
  return { mobility, reasons: bytes.toString('utf8', 6) }
}
