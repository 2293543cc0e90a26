/**
 * Decides which machines are gone, and whether this one is partitioned (ADR 121). Pure: the caller supplies the clock.
 *
 * Contract
 * 1. A machine is _gone_ if its kernel has not answered a majority of its region for {@link goneMsMin} (machine-silence.ts).
 * 2. If it is still running, that majority has been out of its reach for a second longer, so it has found itself _partitioned_.
 * 3. A stall of a process or a disk has neither effect, and nor has a cut between two machines.
 *
 * @module
 */
import { goneMsMin, unreachableMsMax } from '../../liveness/silence.ts'
import type { RemoteMachine } from '../members/remote-machine.ts'

export type Peer = Pick<RemoteMachine, 'isOutOfReach' | 'unansweredMs' | 'unanswered'> & {
  readonly entry: { readonly machine: number }
}

interface Region {
  /** The number of this machine. */
  readonly own: number
  readonly peers: readonly Peer[]
}

/** After a partition, the other machines need a handshake and a report to withdraw their verdict. In ms. */
const withdrawalMsMax = 1_000

export class Reachability {
  readonly #region: () => Region
  readonly #now: () => number
  #partitionedMs = -Infinity

  constructor(region: () => Region, now = () => performance.now()) {
    this.#region = region
    this.#now = now
  }

  /** Read it after each change of a peer, and several times a second. */
  get isPartitioned(): boolean {
    const { own, peers } = this.#region()
    // A firewall may drop only the connections to this machine.
    const cut = peers.filter((peer) => peer.isOutOfReach || (peer.unanswered?.[own] ?? 0) >= unreachableMsMax)
    if (this.#isMajority(cut.length)) this.#partitionedMs = this.#now()
    return this.#now() - this.#partitionedMs < withdrawalMsMax
  }

  /** This machine's evidence, for its report. */
  get unanswered(): Record<number, number> {
    const silent = this.#region().peers.filter(({ unansweredMs }) => unansweredMs > 0)
    return Object.fromEntries(silent.map(({ entry, unansweredMs }) => [entry.machine, unansweredMs]))
  }

  get gone(): number[] {
    const { peers } = this.#region()
    const isConfirmed = (machine: number): boolean =>
      this.#isMajority(1 + peers.filter(({ unanswered }) => (unanswered?.[machine] ?? 0) >= goneMsMin).length)
    return peers
      .flatMap(({ entry, unansweredMs }) => (unansweredMs >= goneMsMin ? entry.machine : []))
      .filter(isConfirmed)
  }

  #isMajority(machines: number): boolean {
    return 2 * machines > 1 + this.#region().peers.length
  }
}
