/**
 * Slows down password guessing. Failures are counted per pair of address and role, so an attacker cannot lock a user
 * out from other addresses, or delay other roles that share the attacker's address. This module is pure: the caller
 * supplies the time.
 *
 * Invariants
 * 1. A pair with no failure in the last {@link forgetMs} never waits.
 * 2. After {@link failuresFree} failures, one attempt is processed per {@link intervalMs}. An attempt that would wait
 *    longer than {@link waitMsMax} is rejected immediately.
 * 3. At most {@link keysMax} pairs are tracked, and the one with the oldest last failure is evicted first. An attacker
 *    who uses more names or addresses than that is limited only by the cost of SCRAM, but the throttle delays no other
 *    client as a result.
 *
 * @module
 */
import { isIPv4 } from 'node:net'
import type { Remote } from '../threads/link.ts'

/**
 * The number of failures before throttling starts. It allows for typos, and for a pool whose connections all start with
 * an outdated password.
 */
export const failuresFree = 10
export const intervalMs = 1_000
export const waitMsMax = 10_000
export const forgetMs = 300_000
export const keysMax = 10_000

export interface Throttle {
  /** Returns how long this attempt must wait in ms, or undefined if it must be rejected. */
  enter(address: string, role: string, nowMs: number): number | undefined
  /** Records an attempt with a wrong password. */
  failed(address: string, role: string, nowMs: number): void
  succeeded(address: string, role: string): void
  readonly size: number
}

/** A throttle that may belong to another thread. All threads of a process must use the same one. */
export interface SharedThrottle extends Pick<Throttle, 'failed' | 'succeeded'> {
  enter(address: string, role: string, nowMs: number): number | undefined | Promise<number | undefined>
}

export const remoteThrottle = (throttle: Remote<Throttle>): SharedThrottle => ({
  enter: (...attempt) => throttle.call('enter', ...attempt),
  failed: (...attempt) => throttle.notify('failed', ...attempt),
  succeeded: (...attempt) => throttle.notify('succeeded', ...attempt),
})

interface Record {
  failures: number
  lastMs: number
  /** The earliest time at which the next attempt may be processed. */
  nextMs: number
}

export const createThrottle = (): Throttle => {
  /** The tracked pairs, ordered by their last failure. */
  const records = new Map<string, Record>()
  return {
    enter(address, role, nowMs) {
      const key = keyOf(address, role)
      const record = records.get(key)
      if (record === undefined) return 0
      if (nowMs - record.lastMs > forgetMs) {
        records.delete(key)
        return 0
      }
      if (record.failures < failuresFree) return 0
      const at = Math.max(record.nextMs, nowMs)
      if (at - nowMs > waitMsMax) return undefined
      record.nextMs = at + intervalMs
      return at - nowMs
    },
    failed(address, role, nowMs) {
      const key = keyOf(address, role)
      const record = records.get(key) ?? { failures: 0, lastMs: nowMs, nextMs: nowMs }
      records.delete(key)
      record.failures++
      record.lastMs = nowMs
      records.set(key, record)
      if (records.size > keysMax) records.delete(records.keys().next().value ?? key)
    },
    succeeded(address, role) {
      records.delete(keyOf(address, role))
    },
    get size() {
      return records.size
    },
  }
}

/**
 * Returns the key for a pair. IPv6 addresses are grouped by /64 network, because one host can use all of its addresses.
 */
const keyOf = (address: string, role: string): string => `${networkOf(address)} ${role}`

export const networkOf = (address: string): string => {
  const plain = /^::ffff:(\d+\.\d+\.\d+\.\d+)$/i.exec(address)?.[1] ?? address
  if (isIPv4(plain) || !plain.includes(':')) return plain
  const [head = '', tail] = plain.split('::')
  const parts = head === '' ? [] : head.split(':')
  if (tail !== undefined) {
    const behind = tail === '' ? 0 : tail.split(':').length
    while (parts.length + behind < 8 && parts.length < 4) parts.push('0')
    if (parts.length < 4) parts.push(...tail.split(':').slice(0, 4 - parts.length))
  }
  return parts.slice(0, 4).join(':')
}
