/**
 * The notifications that a listener receives, and the marks that delimit them (ADR 119).
 *
 * @module
 */

/** Both are in the client's encoding, decoded as latin1. */
export interface Notification {
  readonly channel: string
  readonly payload: string
}

export interface MarkRange {
  readonly first: string
  readonly last: string
  /** The client's encoding. */
  readonly encoding: string
  readonly channels: readonly string[]
}
