/**
 * The pool's copy of the state that pins a session, but that it can take to another connection: advisory locks, LISTEN, PREPARE
 * and the PID (ADR 119). The copy is current whenever the client has a response, so the old connection is not needed.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { markChannel } from '../../../core/notification-marks.ts'
import { mayHaveLiteral } from '../../../wire/pgwire/parse-settings.ts'
import type { Report } from '../../../wire/pgwire/report.ts'
import { hungMsMax } from '../../../liveness/silence.ts'
import type { ServerConnection } from '../connections/server-connection.ts'
import type { SessionState } from '../state/state.ts'
import { listenForMarks, stopMarks, type Listener } from './listens.ts'
import { HeldLocks } from './locks.ts'
import { carriedPins, lockPin, pidPin } from './mobility.ts'
import { NotificationCursor } from './notification-cursor.ts'
import { renewLease } from './parked-lease.ts'
import { readMovableState, type Commands } from './state.ts'

/** Implemented in session/session.ts. */
interface CarryingSession extends Listener {
  readonly state: SessionState
  readonly setAside: object | undefined
  killAtOnce(error: AllwriteError): void
}

/** Lasts from the loss of a session's connection until another one has its state. */
export interface Suspension {
  /** The IDs of the connections under which the cluster may list its locks and its PID. */
  readonly connections: readonly string[]
  readonly hasLocks: boolean
  /** Resolves with the `performance.now()` time at which those were parked, if they were. Never rejects. */
  readonly parking: Promise<number | undefined>
  /** Resolves to false if one of those connections may still commit. Never rejects. */
  readonly fencing: Promise<boolean>
}

type Claim = Pick<Suspension, 'connections' | 'hasLocks'>

export interface Prepare {
  readonly command: Buffer
  /** The settings at that time, which decide what its names and literals mean. */
  readonly settings: ReadonlyMap<string, string>
  /** False if code has prepared it, and its literals may depend on settings that the pool has not seen. */
  readonly isRepeatable: boolean
}

/** How long after the end of a session the failure of its node still frees its locks, in ms. It covers the detection of a hang. */
const endedMsMax = 2 * hungMsMax

export class CarriedState {
  readonly #session: CarryingSession
  readonly locks = new HeldLocks()
  readonly cursor = new NotificationCursor()
  listens: Commands = new Map()
  prepares: ReadonlyMap<string, Prepare> = new Map()
  /** Set once the session has read its PID. Not even DISCARD ALL changes that. */
  pid: Report['pid']
  /** True while the copy is outdated, because the client's encoding cannot express a command, or if it lacks a PREPARE's settings. */
  isUnreadable = false
  /** False on an agent of release 0.5.0, which does not report this state. */
  isKnown = true
  suspension: Suspension | undefined
  /** Runs from the first parking until the suspension ends. Before it resumes, the session may wait long for an outcome. */
  lease: ReturnType<typeof renewLease> | undefined
  /** The settings of the PREPARE commands since the last refresh, by the statement's name. */
  readonly #prepared = new Map<string, Readonly<Record<string, string>>>()

  constructor(session: CarryingSession) {
    this.#session = session
  }

  get isEmpty(): boolean {
    return !this.#hasServerState && this.pid === undefined
  }

  get #hasServerState(): boolean {
    return !this.locks.isEmpty || this.listens.size > 0 || this.prepares.size > 0
  }

  /** True if the cluster may list the session under its connection. */
  get #isListed(): boolean {
    return this.locks.possible.length > 0 || this.pid === 'movable'
  }

  recordPrepare({ name, settings }: NonNullable<Report['prepared']>): void {
    this.#prepared.set(name, settings)
  }

  #prepareOf(identity: string, command: Buffer): Prepare {
    const reported = this.#prepared.get(identity.slice(0, identity.lastIndexOf('{')))
    const known = this.prepares.get(identity)
    if (reported === undefined && known?.command.equals(command)) return known
    const settings = new Map([...this.#session.state.settings, ...Object.entries(reported ?? {})])
    return { command, settings, isRepeatable: reported !== undefined || !mayHaveLiteral(command.toString('latin1')) }
  }

  /** Makes the session's pins agree with its counted locks and its PID. */
  updatePins(): void {
    const { state } = this.#session
    const others = [...state.pins].filter((pin) => pin !== lockPin)
    state.pins = new Set([...others, ...(this.locks.isEmpty ? [] : [lockPin]), ...(this.pid ? [pidPin] : [])])
  }

  /** Call it after the session's pins have been read. @throws ConnectionLost; AllwriteError if the state cannot be read */
  async refresh(server: ServerConnection): Promise<void> {
    const session = this.#session
    if (!this.isKnown || session.setAside) return
    if (this.pid) session.state.pins = new Set([...session.state.pins, pidPin])
    const isPinned = !carriedPins.isDisjointFrom(session.state.pins)
    if (!isPinned && !this.#hasServerState && !this.isUnreadable) return this.#prepared.clear()
    const read = await readMovableState(server)
    this.isUnreadable = read === undefined
    if (read === undefined) return
    const { listens, prepares, locks } = read
    const channels = new Map([...listens].filter(([channel]) => channel !== markChannel))
    const hasNewChannel = channels.keys().some((channel) => !this.listens.has(channel))
    for (const channel of this.listens.keys()) if (!channels.has(channel)) this.cursor.unlisten(channel)
    if (hasNewChannel || channels.size === 0) this.cursor.restart()
    this.locks.reconcile(locks)
    this.listens = channels
    this.prepares = new Map(
      Array.from(prepares, ([identity, command]) => [identity, this.#prepareOf(identity, command)]),
    )
    this.#prepared.clear()
    this.isUnreadable = this.prepares.values().some(({ isRepeatable }) => !isRepeatable)
    if (session.context.routes.kind !== 'cluster') return
    if (channels.size === 0 && listens.has(markChannel)) await stopMarks(server)
    else if (hasNewChannel || (channels.size > 0 && !listens.has(markChannel))) await listenForMarks(session, server)
  }

  /**
   * Call it when the session loses or leaves its connection. Closes that once no other session can get its locks.
   * @param mayCommit true if a request was running on it
   */
  suspend(server: ServerConnection, mayCommit: boolean): void {
    const { context, setAside } = this.#session
    const locks = this.locks.possible
    if (setAside || (locks.length === 0 && this.isEmpty)) return server.destroy()
    const added = server.id === undefined || !this.#isListed ? [] : [server.id]
    server.isCarried ||= added.length > 0
    const connections = [...(this.suspension?.connections ?? []), ...added]
    const claim = { connections, hasLocks: locks.length > 0 || this.suspension?.hasLocks === true }
    const parking =
      this.isKnown && added.length > 0 ? this.#parkUnlessCutOff(server, claim, locks) : Promise.resolve(undefined)
    const isFenced = mayCommit ? context.outcome(server).then((count) => count !== undefined) : true
    const fencing = Promise.all([isFenced, this.suspension?.fencing ?? true]).then(
      (all) => all.every(Boolean),
      () => false,
    )
    this.suspension = { ...claim, parking, fencing }
    void parking.then((atMs) => {
      server.destroy()
      if (atMs !== undefined && this.suspension !== undefined) this.lease ??= this.#startLease(atMs)
    })
  }

  #startLease(parkedAtMs: number): ReturnType<typeof renewLease> {
    const pins = [...(this.suspension?.hasLocks ? [lockPin] : []), ...(this.pid ? [pidPin] : [])]
    const lease = renewLease(parkedAtMs, () => this.#parkAgain(), pins)
    lease.signal.addEventListener('abort', () => {
      if (!this.locks.isEmpty) this.#session.killAtOnce(AllwriteError.from(lease.signal.reason))
    })
    return lease
  }

  /** Call it when another connection has the session's state. */
  endSuspension(): void {
    this.lease?.[Symbol.dispose]()
    this.suspension = this.lease = undefined
  }

  /**
   * Call it when the session has ended. Its node releases its locks, unless that has failed. The pool may not know that yet.
   * @param server its last connection, which must be closed
   */
  end(server: ServerConnection | undefined, mayCommit: boolean): void {
    void this.release()
    if (server === undefined || !this.#isListed) return
    const stopListening = this.#session.context.routes.listen((event) => {
      if ((event.type !== 'down' && event.type !== 'silent') || event.node !== server.target.node) return
      stopListening()
      this.suspend(server, mayCommit)
      void this.release()
    })
    setTimeout(stopListening, endedMsMax).unref()
  }

  /** Renews the lease of the parked locks and PID. Resolves to false if it could not. */
  async #parkAgain(): Promise<boolean> {
    return this.suspension !== undefined && (await this.#park(this.suspension, this.locks.possible)) !== undefined
  }

  /** Ends a suspension, and frees the parked locks and PID. Never rejects. */
  async release(): Promise<void> {
    const { suspension } = this
    this.endSuspension()
    if (suspension === undefined || suspension.connections.length === 0) return
    await suspension.parking
    if (await suspension.fencing) await this.#park(suspension, undefined)
  }

  /** A proxy that is cut off cannot know whether the other machines have given the locks away, so its client must stop relying on them. */
  #parkUnlessCutOff(
    { lost, target }: ServerConnection,
    claim: Claim,
    locks: readonly string[],
  ): Promise<number | undefined> {
    const { routes } = this.#session.context
    const isCutOff = (): boolean =>
      routes.isIsolated || routes.isPartitioned || routes.any(new Set(lost ? [target.node] : [])) === undefined
    if (isCutOff()) return Promise.resolve(undefined)
    const { promise, resolve } = Promise.withResolvers<number | undefined>()
    const stopWatching = routes.onReport(() => isCutOff() && resolve(undefined))
    void this.#park(claim, locks).then(resolve)
    return promise.finally(stopWatching)
  }

  /** @param locks undefined to release everything */
  async #park({ connections, hasLocks }: Claim, locks: readonly string[] | undefined): Promise<number | undefined> {
    const { context, poolKey } = this.#session
    const park = async (what: 'locks' | 'pids', kept = ''): Promise<boolean> => {
      const claim = `${connections.join()}=${kept}`
      return (await context.siblings.call('first', 'park', poolKey.database, what, claim).catch(() => []))[0] === true
    }
    const steps = [hasLocks && park('locks', locks?.join()), this.pid === 'movable' && park('pids', locks && 'pid')]
    return (await Promise.all(steps.filter((step) => step !== false))).every(Boolean) ? performance.now() : undefined
  }
}
