/**
 * Each thread of a proxy has its own pool for an endpoint, with its own clients and server connections. Through this
 * interface, those pools act as one (docs/design/threads.md). No ordinary transaction calls another thread.
 *
 * @module
 */
import type { Census, ClientCount } from '../../login/client-counts.ts'
import type { ThreadPlace } from '../../threads/group.ts'
import type { RoleKeys } from './credentials.ts'
import type { MarkRange, Notification } from './messages/notifications.ts'
import type { Controls } from '../admin/index.ts'
import type { Target } from '../contract.ts'

export interface LoginNames {
  readonly user: string
  readonly database: string
}

export type LimitHolder = keyof LoginNames | 'node'

export interface LoginFacts {
  readonly parameters: ReadonlyMap<string, string>
  /** See connections/login-defaults.ts. */
  readonly resetValues: ReadonlyMap<string, string> | undefined
  readonly defaults: { readonly routing: string; readonly reads: string; readonly isolation: string } | undefined
}

/** What a pool does at the request of any thread. */
export interface Member {
  administer(operation: Exclude<keyof Controls, 'reload'>, args: readonly unknown[]): unknown
  /** Returns false if no session has the key. */
  cancel(pid: number, secret: Buffer): Promise<boolean>
  /** Ends the sessions that are between two transactions, or all. Returns the number of sessions, including those. */
  endSessions(which: 'idle' | 'all'): Promise<number>
  learnKeys(news: RoleKeys): void
  retireKeys(): void
  hasClients(database: string): boolean
  /** See stand-ins.ts. */
  hasBackend(key: string): boolean
  endClients(key: string): void
  awaitStandIns(): Promise<void>
  /** See connections/database-presence.ts. */
  connectToNamed(text: string, target: Target, own: string): Promise<void>
  /** Closes the free connections to a node that keep another thread from having one. */
  makeRoom(node: number): void
  /**
   * Closes a free connection to a node that counts against the same limit as a login, if there is one.
   * @param sparesOwned true if a connection that is kept for a client must stay
   */
  closeOneOf(node: number, holder: LimitHolder, login: LoginNames, sparesOwned?: boolean): boolean
  /** Counts the thread's clients on all endpoints. */
  countClients(): ClientCount[]
  /** Closes a busy connection of a role or database when its transaction ends. */
  renewOneOf(node: number, holder: keyof LoginNames, name: string): void
  /** Returns what a login with this pool key has found out from a server. */
  loginDefaults(key: string): LoginFacts | undefined
  // Only the first thread has control connections.
  takeCensus(): Promise<Census>
  renewCensus(): void
  lookup(sql: string): Promise<string | null | undefined>
  outcome(database: string, connection: string): Promise<number | undefined>
  forgetConnection(database: string, connection: string): void
  park(database: string, what: 'locks' | 'pids', claim: string): Promise<boolean>
  markNotifications(database: string): Promise<boolean>
  readNotifications(database: string, range: MarkRange): Promise<Notification[] | undefined>
}

export type Audience = 'all' | 'others' | 'first'

type Results<Name extends keyof Member> = Awaited<ReturnType<Member[Name]>>[]

export interface Siblings extends ThreadPlace {
  /** All threads receive the calls in the same order. Rejects if the endpoint is closing. */
  call<Name extends keyof Member>(to: Audience, method: Name, ...args: Parameters<Member[Name]>): Promise<Results<Name>>
  notify<Name extends keyof Member>(to: Audience, method: Name, ...args: Parameters<Member[Name]>): void
  /**
   * Returns zeroed memory, which all threads get for the same name.
   * @param isHint true if there may be any number of such names. The least recently requested ones are then forgotten.
   */
  memory(name: string, bytes: number, isHint?: boolean): SharedArrayBuffer
}

/** Returns the siblings of a pool that has none. */
export const alone = (member?: Member): Siblings => {
  const invoke = (to: Audience, method: keyof Member, args: unknown[]): Promise<never>[] =>
    to === 'others' || member === undefined
      ? []
      : [Promise.resolve(Reflect.apply(member[method], member, args) as never)]
  return {
    index: 0,
    count: 1,
    call: async (to, method, ...args) => Promise.all(invoke(to, method, args)),
    notify: (to, method, ...args) => void invoke(to, method, args),
    memory: (_name, bytes) => new SharedArrayBuffer(bytes),
  }
}
