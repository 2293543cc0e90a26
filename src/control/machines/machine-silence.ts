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
 *
 * @module
 */
import { connect, type Socket } from 'node:net'
import { heartbeatMs, outageMsMin, silentMsMax, unreachableMsMax } from '../../liveness/silence.ts'
import { watchSilence, type SilenceWatch } from '../../liveness/timers.ts'
import { systemCode } from '../../postgres/index.ts'

/** The interval between handshakes, in ms. The kernel would repeat a lost SYN only after a second. */
const handshakeEveryMs = 50
/** The silence after which the handshakes start, in ms. It is less than {@link outageMsMin}, so all observers notice such an outage. */
const overdueMs = heartbeatMs + handshakeEveryMs
/** This many must follow the majority's messages, because this machine's own network may have returned just before those. */
const handshakesAfterMajorityMin = 2
const handshakesMax = 100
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
}

interface Address {
  readonly host: string
  readonly port: number
}

/** The handshakes during one silence. */
class Handshakes implements Disposable {
  isAccepted = false
  unanswered = 0
  isLost = false
  readonly #address: Address
  readonly #options: MachineSilenceOptions
  readonly #sockets: Socket[] = []
  /** The times at which the pending ones left. The lookup of a host name does not count. */
  #sentMs: number[] = []
  #sentBeforeMajority: number | undefined
  #timer: NodeJS.Timeout | undefined
  #isOver = false

  constructor(address: Address, options: MachineSilenceOptions) {
    this.#address = address
    this.#options = options
    this.#send()
  }

  #send(): void {
    const socket = connect({ ...this.#address, autoSelectFamilyAttemptTimeout: nextAddressMs })
    this.#sockets.push(socket)
    socket.once('connectionAttempt', () => {
      this.#sentMs.push(performance.now())
      // Timers run before the poll phase, and immediates after it.
      this.#timer = setTimeout(() => setImmediate(() => this.#judge()), handshakeEveryMs)
    })
    socket.once('connect', () => {
      this.isAccepted = true
      this[Symbol.dispose]()
    })
    socket.on('error', (error) => {
      if (systemCode(error) === 'EHOSTUNREACH' || systemCode(error) === 'ETIMEDOUT') return
      // The kernel has refused the connection, or this machine could not make it.
      this.#sentMs = []
      this.#sentBeforeMajority = undefined
    })
  }

  #judge(): void {
    if (this.#isOver) return
    const sent = (this.unanswered = this.#sentMs.length)
    const [firstMs = Infinity, lastMs = -Infinity] = [this.#sentMs[0], this.#sentMs.at(-1)]
    if (this.#options.hasMajoritySince(firstMs)) this.#sentBeforeMajority ??= sent
    const sentAfterMajority = sent - (this.#sentBeforeMajority ?? sent)
    this.isLost = lastMs - firstMs >= outageMsMin && sentAfterMajority >= handshakesAfterMajorityMin
    if (!this.isLost && this.#sockets.length < handshakesMax) this.#send()
    this.#options.onTick()
  }

  [Symbol.dispose](): void {
    this.#isOver = true
    clearTimeout(this.#timer)
    for (const socket of this.#sockets) socket.destroy()
  }
}

export function watchMachineSilence({ host, port }: Address, options: MachineSilenceOptions): MachineSilence {
  let handshakes: Handshakes | undefined
  const silence = watchSilence(options.onTick)
  const overdue = setTimeout(() => (handshakes = new Handshakes({ host, port }, options)), overdueMs).unref()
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
    end() {
      handshakes?.[Symbol.dispose]()
      handshakes = undefined
      overdue.refresh()
      silence.end()
    },
    [Symbol.dispose]() {
      handshakes?.[Symbol.dispose]()
      clearTimeout(overdue)
      silence[Symbol.dispose]()
    },
  }
}
