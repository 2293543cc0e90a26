/**
 * A _mark_ is a notification that a pool sends to find a listener's place in the journal (ADR 119). Its payload is a position that
 * precedes its own, a colon and a unique word. Clients see neither marks nor their channel.
 *
 * @module
 */

export const markChannel = 'allwrite.mark'

/** Returns the position in a mark. Any role can notify the channel, so the result is undefined for other payloads. */
export function positionBefore(mark: string): number | undefined {
  const digits = /^(\d{1,15}):[\w-]+$/.exec(mark)?.[1]
  return digits === undefined ? undefined : Number(digits)
}
