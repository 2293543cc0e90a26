/** Constant-time comparison. */
import { createHash, timingSafeEqual } from 'node:crypto'

const digest = (value: string | Uint8Array): Buffer => createHash('sha256').update(value).digest()

/** Compares two secrets of any length. The time that it takes does not reveal where they differ. */
export const isSameSecret = (one: string | Uint8Array, other: string | Uint8Array): boolean =>
  timingSafeEqual(digest(one), digest(other))
