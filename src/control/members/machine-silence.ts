/**
 * Measures how long another machine has sent nothing. If its heartbeat is overdue, TCP handshakes show whether its kernel still
 * responds. No load and no stall of a process or a disk prevents that, so a machine without power or network is found much sooner
 * than a stalled one.
 *
 * Contract
 * 1. A machine is _lost_ if it has answered no handshake for {@link outageMsMin}, while this machine has heard from a majority. An observer
 *    whose own network has failed therefore loses no machine.
 * 2. Each handshake counts only after this process has polled for its answer. A busy observer needs longer, but draws no false conclusion.
 * 3. Without a majority, or if the kernel refuses the connection, the machine counts as silent after {@link unreachableMsMax}.
 * 4. A machine is _out of reach_ if it has accepted no handshake for {@link unreachableMsMax}, for whatever reason. The handshakes
 *    continue for as long as the silence.
 *
 * @module
 */
import { connect, type Socket } from 'node:net'
import { goneMsMin, heartbeatMs, outageMsMin, silentMsMax, unreachableMsMax } from '../../liveness/silence.ts'
import { watchSilence, type SilenceWatch } from '../../liveness/timers.ts'
import { systemCode } from '../../postgres/index.ts'

/** The interval between handshakes, in ms. The kernel would repeat a lost SYN only after a second. */
const handshakeEveryMs = 50
/** The silence after which the handshakes start, in ms. It is less than {@link outageMsMin}, so all observers notice such an outage. */
const overdueMs = heartbeatMs + handshakeEveryMs
/** This many must follow the majority's messages, because this machine's own network may have returned just before those. */
const handshakesAfterMajorityMin = 2
/** The interval between handshakes with a machine that is stalled, or has been silent for {@link goneMsMin}. In ms. */
const slowHandshakeEveryMs = 250
/** A busy observer needs this many polls to look up a host name, and to see the answer to a handshake. */
const pollsMin = 4
const socketsMax = 20
/** The time after which a handshake tries a host's next address, in ms. */
const nextAddressMs = 100

export interface MachineSilenceOptions {
  readonly onTick: () => void
  /** Returns true if the machines that have sent a message since this time form a majority with this one. */
  readonly hasMajoritySince: (ms: number) => boolean
}

export interface MachineSilence extends SilenceWatch {
  /** True if a handshake is unanswered. Another machine may then have found this one lost. */
  readonly isSuspect: boolean
  readonly isLost: boolean
  readonly isOutOfReach: boolean
  /** How long its kernel has answered nothing, in ms. It is 0 if the kernel has answered since the last heartbeat. */
  readonly unansweredMs: number
}

interface Address {
  readonly host: string
  readonly port: number
}

/** Repeats a handshake until one is accepted. */
class Handshakes implements Disposable {
  isAccepted = false
  unanswered = 0
  isLost = false
  unansweredMs = 0
  /** The ticks since the first one. The lookup of a host name can hang in a partition, so they count without any handshake. */
  polls = 0
  readonly #beganMs = performance.now()
  readonly #address: Address
  readonly #options: MachineSilenceOptions
  readonly #sockets: Socket[] = []
  /** The pending ones, and the times at which they left. The lookup of a host name does not count. */
  #sent: { readonly count: number; readonly firstMs: number; readonly lastMs: number } | undefined
  #sentBeforeMajority: number | undefined
  #timer: NodeJS.Timeout | undefined
  #isRefused = false
  #isOver = false

  constructor(address: Address, options: MachineSilenceOptions) {
    this.#address = address
    this.#options = options
    this.#send()
  }

  get ageMs(): number {
    return performance.now() - this.#beganMs
  }

  #send(): void {
    const socket = connect({ ...this.#address, autoSelectFamilyAttemptTimeout: nextAddressMs })
    if (this.#sockets.push(socket) > socketsMax) this.#sockets.shift()?.destroy()
    const everyMs = this.ageMs < goneMsMin ? handshakeEveryMs : slowHandshakeEveryMs
    let timer: NodeJS.Timeout | undefined
    // Timers run before the poll phase, and immediates after it.
    const judgeLater = (): void =>
      void (timer ??= this.#timer = setTimeout(() => setImmediate(() => this.#judge()), everyMs))
    socket.once('connectionAttempt', () => {
      const lastMs = performance.now()
      this.#sent = { count: (this.#sent?.count ?? 0) + 1, firstMs: this.#sent?.firstMs ?? lastMs, lastMs }
      judgeLater()
    })
    socket.once('connect', () => {
      this.isAccepted = true
      this[Symbol.dispose]()
    })
    socket.on('error', (error) => {
      judgeLater()
      if (systemCode(error) === 'EHOSTUNREACH' || systemCode(error) === 'ETIMEDOUT') return
      // The kernel has refused the connection, or this machine could not make it.
      this.#sent = this.#sentBeforeMajority = undefined
      this.#isRefused = true
    })
  }

  #judge(): void {
    if (this.#isOver) return
    const { count: sent = 0, firstMs = Infinity, lastMs = -Infinity } = this.#sent ?? {}
    this.unanswered = sent
    if (this.#options.hasMajoritySince(firstMs)) this.#sentBeforeMajority ??= sent
    const sentAfterMajority = sent - (this.#sentBeforeMajority ?? sent)
    this.isLost ||= lastMs - firstMs >= outageMsMin && sentAfterMajority >= handshakesAfterMajorityMin
    this.unansweredMs = this.#isRefused || sent < pollsMin ? 0 : Math.round(overdueMs + lastMs - firstMs)
    this.#send()
    this.#options.onTick()
  }

  [Symbol.dispose](): void {
    this.#isOver = true
    clearTimeout(this.#timer)
    for (const socket of this.#sockets) socket.destroy()
  }
}

export function watchMachineSilence({ host, port }: Address, options: MachineSilenceOptions): MachineSilence {
  /** Those that began with the silence. */
  let handshakes: Handshakes | undefined
  /** A stalled machine has accepted those, but a partition may follow. */
  let latest: Handshakes | undefined
  const begin = (): Handshakes => (latest = new Handshakes({ host, port }, options))
  const silence = watchSilence(() => {
    if (latest) latest.polls++
    if (latest?.isAccepted && latest.ageMs >= slowHandshakeEveryMs) begin()
    options.onTick()
  })
  const overdue = setTimeout(() => (handshakes = begin()), overdueMs).unref()
  return {
    get ms() {
      const isUnreachable = handshakes?.isAccepted !== true && silence.ms >= unreachableMsMax
      return isUnreachable ? Math.max(silence.ms, silentMsMax) : silence.ms
    },
    get isSuspect() {
      return handshakes?.isAccepted === false && handshakes.unanswered > 0
    },
    get isLost() {
      return handshakes?.isAccepted === false && handshakes.isLost
    },
    get isOutOfReach() {
      return latest?.isAccepted === false && overdueMs + latest.ageMs >= unreachableMsMax && latest.polls >= pollsMin
    },
    get unansweredMs() {
      return handshakes?.isAccepted === false ? handshakes.unansweredMs : 0
    },
    end() {
      latest?.[Symbol.dispose]()
      handshakes = latest = undefined
      overdue.refresh()
      silence.end()
    },
    [Symbol.dispose]() {
      latest?.[Symbol.dispose]()
      clearTimeout(overdue)
      silence[Symbol.dispose]()
    },
  }
}
