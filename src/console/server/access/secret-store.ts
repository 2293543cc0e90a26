/**
 * A bounded map from random secrets to values that expire. It holds the sessions and the one-time links, in memory only.
 *
 * @module
 */
import { createHash, randomBytes } from 'node:crypto'

interface Entry<Value> {
  readonly value: Value
  readonly owner: string | null
  readonly createdMs: number
  usedMs: number
}

export interface SecretStoreOptions<Value> {
  readonly entriesMax: number
  readonly lifetimeMs: number
  readonly idleMs: number
  /** A monotonic clock, in ms. */
  readonly now: () => number
  /** Called when a value is deleted, evicted or dropped after its expiry. */
  readonly onRemoved?: (value: Value) => void
}

/** Entries are stored under a hash, so that the time of a lookup reveals nothing about a secret. */
const keyOf = (secret: string): string => createHash('sha256').update(secret).digest('base64')

export class SecretStore<Value> {
  /** Oldest first. */
  readonly #entries = new Map<string, Entry<Value>>()
  readonly #options: SecretStoreOptions<Value>

  constructor(options: SecretStoreOptions<Value>) {
    this.#options = options
  }

  /**
   * Stores a value and returns its secret. If the store is full, it drops the oldest entry of the owner with the most
   * entries. One role therefore cannot log the others out by logging in repeatedly.
   */
  add(value: Value, owner: string | null = null): string {
    this.dropExpired()
    if (this.#entries.size >= this.#options.entriesMax) {
      const keys = new Map<string | null, string[]>()
      for (const [key, entry] of this.#entries) keys.set(entry.owner, [...(keys.get(entry.owner) ?? []), key])
      const [most = []] = [...keys.values()].sort((one, other) => other.length - one.length)
      this.#remove(most[0] ?? '')
    }
    const secret = randomBytes(32).toString('base64url')
    const now = this.#options.now()
    this.#entries.set(keyOf(secret), { value, owner, createdMs: now, usedMs: now })
    return secret
  }

  /** Returns the value unless it has expired, and restarts its idle timeout. */
  get(secret: string): Value | undefined {
    const entry = this.#entries.get(keyOf(secret))
    if (entry === undefined || this.#hasExpired(entry)) return undefined
    entry.usedMs = this.#options.now()
    return entry.value
  }

  delete(secret: string): void {
    this.#remove(keyOf(secret))
  }

  dropExpired(): void {
    for (const [key, entry] of this.#entries) if (this.#hasExpired(entry)) this.#remove(key)
  }

  #remove(key: string): void {
    const entry = this.#entries.get(key)
    this.#entries.delete(key)
    if (entry !== undefined) this.#options.onRemoved?.(entry.value)
  }

  #hasExpired({ createdMs, usedMs }: Entry<Value>): boolean {
    const { now, lifetimeMs, idleMs } = this.#options
    return now() - createdMs >= lifetimeMs || now() - usedMs >= idleMs
  }
}
