/**
 * Serves a journal of any kind as a part of a cluster with regions. It adds three things, and none of them in a cluster
 * without regions:
 * - The status by which the supervisors coordinate a switchover or a failover (control/model/region-protocol.ts).
 * - On the primary, requests to the secondary machines for their positions, which extend retention.
 * - The RPO bound. While it is exceeded, appends wait, and agents receive no entries, so that they acknowledge nothing.
 *
 * The journal processes exchange these confirmations directly, so that commits do not depend on a supervisor.
 *
 * @module
 */
import { nodeId, position as asPosition, type NodeId } from '../../core/ids.ts'
import { pause, timeLimit } from '../cancel.ts'
import type { ProblemListener } from '../etcd/problems.ts'
import { connectFileJournal } from '../file/client.ts'
import type { Request } from '../file/group.ts'
import { serveJournal, type JournalServer, type ServerOptions } from '../file/server.ts'
import type { Appender, Store } from '../file/store.ts'
import type { Upstreams } from './follower.ts'
import { Confirmations } from './rpo.ts'
import { upstreamSilentMs } from './upstream.ts'

export interface RegionSettings {
  /** Identifies these settings. The status repeats it once they are in effect. */
  readonly stamp: string
  /** The identity that the journal must have, in hexadecimal. */
  readonly identity: string
  /** If set, this machine is a follower. */
  readonly upstreams?: Upstreams
  /** The journal sockets of the machines in secondary regions. It is empty unless this machine holds the journal. */
  readonly secondaries: readonly string[]
  readonly rpoMs?: number
}

export interface RegionJournalStatus {
  readonly stamp: string
  /** The last position in this machine's store. */
  readonly position: number
  /** The time since the primary journal was last known to be available through this machine, in ms. Null if it never was. */
  readonly contactAgeMs: number | null
  /** The time since this process last confirmed its position to a primary, or since it started, in ms. */
  readonly confirmedAgeMs: number
  /** True if the journal in etcd is sealed, and the store has all of it. */
  readonly isSealed: boolean
  /** True if a secondary region has the journal, apart from the last few seconds. */
  readonly isReplicated: boolean
  readonly isRpoBlocked: boolean
  readonly receivedBytes: number
  /** Set if the primary's journal does not continue this machine's (divergence.ts). */
  readonly divergence?: string
}

export interface RegionServiceOptions {
  readonly onStatus: (status: RegionJournalStatus) => void
  readonly onTrouble: ProblemListener
}

const statusEveryMs = 100
/** The pause between two requests for the journal's tail, or for a secondary's position, in ms. */
const askEveryMs = 250
/** A follower without contact to the primary journal reports that after this long, in ms. A switchover takes less. */
const awayMs = 5_000
/** The smallest RPO bound, in ms. It leaves time for a few confirmations over a long distance. */
export const rpoMsMin = 2_000

/** Returns the pseudo node ID under which a secondary machine's position is reported. No node or backup uses it. */
const reporterOf = (index: number): NodeId => nodeId(0xf000 + index)

/** The state of one open journal. */
interface Served {
  readonly store: Store
  readonly appender: Appender
  readonly confirmations: Confirmations
  /** The appends that wait because of the RPO bound. */
  readonly held: Request[]
  readonly openedMs: number
  server?: JournalServer
  contactMs?: number
  /** Stops the loops that run under the current settings. */
  stopping: AbortController
}

export class RegionService {
  readonly #options: RegionServiceOptions
  #settings: RegionSettings | undefined
  #served: Served | undefined
  #confirmedMs = performance.now()
  #isAway = false
  /** The bytes that the follower has copied from other regions. */
  receivedBytes = 0

  constructor(options: RegionServiceOptions) {
    this.#options = options
  }

  /** Applies the settings. If the journal is a follower, it must already use `settings.upstreams`. */
  configure(settings: RegionSettings | undefined): void {
    if (settings?.stamp === this.#settings?.stamp) return
    this.#settings = settings
    if (this.#served !== undefined) this.#start(this.#served)
  }

  /** Works like `serveJournal`. */
  readonly serve = async (options: ServerOptions): Promise<AsyncDisposable> => {
    const { store, appender = store } = options
    const stopping = new AbortController()
    const openedMs = performance.now()
    const served: Served = { store, appender, confirmations: new Confirmations(), held: [], openedMs, stopping }
    const server = await serveJournal({ ...options, appender: this.#wrap(served) })
    served.server = server
    this.#served = served
    this.#isAway = false
    this.#start(served)
    return {
      [Symbol.asyncDispose]: async () => {
        this.#served = undefined
        served.stopping.abort()
        await server[Symbol.asyncDispose]()
      },
    }
  }

  #wrap(served: Served): Appender {
    const { store, appender, held } = served
    const hasRegions = (): boolean => this.#settings !== undefined
    return {
      append: (id, payload, done) => {
        if (held.length > 0 || this.#isBlocked(served)) held.push({ id, payload, done })
        else appender.append(id, payload, done)
      },
      askTail: (answer) => appender.askTail(answer),
      get place() {
        return appender.place ?? (hasRegions() ? { position: store.last, version: 0, revision: 0 } : undefined)
      },
      isBlocked: () => this.#isBlocked(served),
      confirm: () => {
        // A follower that has stopped for a failover must let the old primary's lease expire.
        if ((this.#settings?.upstreams?.far.length ?? 0) === 0) return undefined
        const position = appender.confirm?.()
        if (position !== undefined) this.#confirmedMs = performance.now()
        return position
      },
    }
  }

  #isBlocked({ confirmations }: Served): boolean {
    const rpoMs = this.#settings?.rpoMs
    return rpoMs !== undefined && !confirmations.isWithin(rpoMs, performance.now())
  }

  #unblock(served: Served): void {
    if (this.#isBlocked(served)) return
    for (const { id, payload, done } of served.held.splice(0)) served.appender.append(id, payload, done)
    served.server?.pump()
  }

  #start(served: Served): void {
    served.stopping.abort()
    served.stopping = new AbortController()
    this.#unblock(served)
    const settings = this.#settings
    if (settings === undefined) return
    const { signal } = served.stopping
    void this.#reportStatus(served, settings, signal)
    void this.#watchTail(served, signal)
    settings.secondaries.forEach((socketPath, index) => void this.#askSecondary(served, socketPath, index, signal))
  }

  async #reportStatus(served: Served, { stamp, upstreams }: RegionSettings, signal: AbortSignal): Promise<void> {
    for (; !signal.aborted; await pause(statusEveryMs, signal)) {
      const now = performance.now()
      const { divergence } = served.appender
      this.#options.onStatus({
        stamp,
        position: served.store.last,
        contactAgeMs: served.contactMs === undefined ? null : Math.round(now - served.contactMs),
        confirmedAgeMs: Math.round(now - this.#confirmedMs),
        isSealed: served.appender.isSealed === true,
        isReplicated: served.confirmations.isWithin(rpoMsMin, now),
        isRpoBlocked: this.#isBlocked(served),
        receivedBytes: this.receivedBytes,
        ...(divergence !== undefined && { divergence }),
      })
      const isAway = upstreams !== undefined && now - (served.contactMs ?? served.openedMs) > awayMs
      if (isAway !== this.#isAway)
        this.#options.onTrouble(isAway ? 'the primary region is not responding, commits are waiting' : null, isAway)
      this.#isAway = isAway
    }
  }

  async #watchTail(served: Served, signal: AbortSignal): Promise<void> {
    for (; !signal.aborted; await pause(askEveryMs, signal)) {
      await new Promise((resolve) => served.appender.askTail(resolve))
      served.contactMs = performance.now()
    }
  }

  async #askSecondary(served: Served, socketPath: string, index: number, signal: AbortSignal): Promise<void> {
    const { store, confirmations } = served
    for (; !signal.aborted; await pause(askEveryMs, signal)) {
      await using client = connectFileJournal({ socketPath, identity: store.identity })
      for (; !signal.aborted; await pause(askEveryMs, signal)) {
        const requestedMs = performance.now()
        confirmations.requested(requestedMs, store.last)
        using limit = timeLimit(signal, upstreamSilentMs)
        const position = await client.confirm(limit.signal).catch(() => undefined)
        if (position === undefined || signal.aborted) break
        confirmations.confirmed(requestedMs, position)
        store.report(reporterOf(index), asPosition(position))
        this.#unblock(served)
      }
    }
  }
}
