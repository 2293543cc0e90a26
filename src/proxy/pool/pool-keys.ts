/**
 * Assigns each client its pool key, and forgets the keys that are no longer used, together with their connections (ADR 28).
 *
 * @module
 */
import { proxyTokenParameter } from '../../login/proxy-token.ts'
import { SharedNumbers } from '../../threads/shared-numbers.ts'
import type { StartupMessage } from '../../wire/pgwire/startup.ts'
import type { Connections, PoolKey } from './connections/connections.ts'
import type { LoginState } from './connections/login-check.ts'
import { LoginDefaults } from './connections/login-defaults.ts'
import { DeclinedQueries } from './statements/read-prediction.ts'
import { alone, type Siblings } from './siblings.ts'
import type { TrafficRegistry } from './traffic.ts'

export interface PoolKeysOptions {
  readonly connections: Pick<Connections, 'poolKeys' | 'opening' | 'closeFree'>
  readonly traffics: Pick<TrafficRegistry, 'of'>
  readonly siblings?: Siblings
  /** Returns the pool keys of the connected clients. */
  readonly inUse: () => Iterable<PoolKey>
}

export interface AssignedKey {
  readonly poolKey: PoolKey
  /** The client's `application_name`, if that is not among the parameters of `poolKey`. */
  readonly applicationName: string | undefined
}

/** The number of pool keys to remember. Above it, unused keys are evicted. */
const keysMax = 1_000
/** The number of pool keys that may differ only in their `application_name`. */
const namesMax = 4
/** How long a pool key without clients keeps its connections, in ms. */
const unusedMsMax = 5 * 60_000
/** The application names of PostgreSQL's programs that use several connections in parallel. */
const sideBySide: ReadonlySet<string> = new Set(['pg_dump', 'pg_restore'])
/** Start-up parameters that only the pool may send to a node. */
const ownParameters: ReadonlySet<string> = new Set(['allwrite.connection', proxyTokenParameter])
/** Matches the application names that the server stores unchanged. */
const plainName = /^[ -~]{1,63}$/

type Parameters = PoolKey['parameters']

const withoutName = (parameters: Parameters): Parameters => parameters.filter(([name]) => name !== 'application_name')

/** Returns the start-up parameters that a node gets from the client, in a canonical order. */
export function parametersOf({ settings, options }: StartupMessage): Parameters {
  const all = settings
    .filter(([name]) => !ownParameters.has(name))
    .sort(([one], [other]) => (one < other ? -1 : one > other ? 1 : 0))
  return options === '' ? all : [...all, ['options', options]]
}

/** Identifies a pool key in all threads. */
export const textOfKey = (key: Pick<PoolKey, 'user' | 'database' | 'parameters' | 'login'>): string =>
  JSON.stringify([key.user, key.database, key.parameters, key.login.digest])

const learnedNames = ['codeChangesSessions', 'readsBlocksOnWriteNode', 'together'] as const

/** Returns what the pool has learned about a pool key's clients, in whichever thread. */
const learnedState = (
  siblings: Siblings,
  key: string,
  isSideBySide: boolean,
): Pick<PoolKey, (typeof learnedNames)[number]> => {
  const shared = new SharedNumbers(learnedNames, siblings.memory(key, SharedNumbers.bytesFor(learnedNames), true))
  const together = {
    get node() {
      return shared.get('together')
    },
    set node(node) {
      shared.set('together', node)
    },
  }
  return {
    together: isSideBySide ? together : undefined,
    get codeChangesSessions() {
      return shared.get('codeChangesSessions') === 1
    },
    set codeChangesSessions(value) {
      shared.raise('codeChangesSessions', Number(value))
    },
    get readsBlocksOnWriteNode() {
      return shared.get('readsBlocksOnWriteNode') === 1
    },
    set readsBlocksOnWriteNode(value) {
      shared.raise('readsBlocksOnWriteNode', Number(value))
    },
  }
}

export class PoolKeys {
  readonly #options: PoolKeysOptions
  /** `unnamed` identifies the pool key that has the same parameters, but no `application_name`. */
  readonly #keys = new Map<string, { readonly poolKey: PoolKey; readonly unnamed: string; usedAtMs: number }>()
  /** Pool keys whose connections are outdated. Only their existing clients use them. */
  readonly #retired = new Set<PoolKey>()

  constructor(options: PoolKeysOptions) {
    this.#options = options
  }

  /** Returns the object shared by all clients with the same pool key. */
  of(startup: StartupMessage, login: LoginState, nowMs: number): AssignedKey {
    const { user, database } = startup
    const all = parametersOf(startup)
    const name = all.findLast(([one]) => one === 'application_name')?.[1] ?? ''
    const named = textOfKey({ user, database, login, parameters: all })
    const unnamed = textOfKey({ user, database, login, parameters: withoutName(all) })
    const isShared = !this.#keys.has(named) && plainName.test(name) && !sideBySide.has(name) && this.#isFull(unnamed)
    let entry = this.#keys.get(isShared ? unnamed : named)
    if (entry === undefined) {
      if (this.#keys.size >= keysMax) this.#forgetUnused()
      const learned = learnedState(this.#options.siblings ?? alone(), isShared ? unnamed : named, sideBySide.has(name))
      const poolKey: PoolKey = Object.assign(learned, {
        user,
        database,
        parameters: isShared ? withoutName(all) : all,
        login,
        loginDefaults: new LoginDefaults(login.defaults),
        declined: new DeclinedQueries(),
        traffic: this.#options.traffics.of(user, database, nowMs),
      })
      this.#keys.set(isShared ? unnamed : named, (entry = { poolKey, unnamed, usedAtMs: nowMs }))
    }
    entry.usedAtMs = nowMs
    return { poolKey: entry.poolKey, applicationName: isShared ? name : undefined }
  }

  /** @param text the result of {@link textOfKey} */
  find(text: string): PoolKey | undefined {
    return this.#keys.get(text)?.poolKey
  }

  /** Gives future clients new connections. Connected clients keep theirs. */
  retireAll(): void {
    this.forget(() => true)
  }

  /** Like {@link retireAll}, for some pool keys. */
  forget(isMeant: (poolKey: PoolKey, usedAtMs: number) => boolean): void {
    for (const [key, { poolKey, usedAtMs }] of this.#keys) {
      if (!isMeant(poolKey, usedAtMs)) continue
      this.#keys.delete(key)
      this.#retired.add(poolKey)
    }
    this.#closeRetired()
  }

  /** Forgets the pool keys that have had no client for a while. Call it periodically. */
  sweep(nowMs: number): void {
    const used = new Set(this.#options.inUse())
    for (const entry of this.#keys.values()) if (used.has(entry.poolKey)) entry.usedAtMs = nowMs
    this.forget((_, usedAtMs) => nowMs - usedAtMs > unusedMsMax)
  }

  #isFull(unnamed: string): boolean {
    let names = 0
    for (const [key, entry] of this.#keys) if (entry.unnamed === unnamed && key !== unnamed) names++
    return names >= namesMax
  }

  #forgetUnused(): void {
    const used = new Set(this.#options.inUse())
    this.forget((poolKey) => !used.has(poolKey))
  }

  /** Closes the connections of the retired pool keys that have no client left. */
  #closeRetired(): void {
    if (this.#retired.size === 0) return
    const { connections, inUse } = this.#options
    const used = new Set(inUse())
    for (const poolKey of this.#retired) if (!used.has(poolKey)) connections.closeFree(poolKey)
    const open = new Set([...connections.poolKeys.values(), ...connections.opening])
    for (const poolKey of this.#retired) if (!used.has(poolKey) && !open.has(poolKey)) this.#retired.delete(poolKey)
  }
}
