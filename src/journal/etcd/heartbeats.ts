/**
 * Tracks the heartbeats that the journal's machines write to etcd once a second, as one machine sees them, and derives
 * the history that etcd must keep. Pure.
 *
 * Contract
 * 1. etcd keeps all history that a live machine does not have on disk yet, and all history that fewer than half of the
 *    machines have on disk. The threshold is not a majority, because the survivor of two machines must be able to
 *    continue for a long time.
 * 2. The live machine with the lowest number runs the compaction. Two machines may briefly both assume this role, which
 *    is harmless.
 *
 * @module
 */
import { liveMsMax } from '../contract.ts'
import type { LogPoint } from './log.ts'
import type { KeyValue } from './messages.ts'

interface Heartbeat {
  /** The point up to which the machine has the log on disk. */
  readonly synced: LogPoint
  /** The revision in which the heartbeat was written. */
  readonly modified: number
  /** The local time at which this heartbeat was first seen. */
  readonly sinceMs: number
}

/**
 * A machine that reads no heartbeats for longer than this was partitioned, and cannot tell which others were down. In
 * ms.
 */
const receiveGapMsMax = liveMsMax / 2

export class MachineHeartbeats {
  readonly #me: number
  #heartbeats: ReadonlyMap<number, Heartbeat> = new Map()
  #receivedMs = -Infinity

  constructor(me: number) {
    this.#me = me
  }

  /**
   * Records all machines' heartbeats as read from etcd. For this machine it uses `ours`, because a full etcd rejects
   * heartbeats. Returns false if other machines may have considered this one dead since the last call.
   */
  recordHeartbeats(alive: readonly KeyValue[], ours: LogPoint, nowMs: number): boolean {
    const isClose = nowMs - this.#receivedMs <= receiveGapMsMax
    const heartbeats = alive.map(({ key, modified, value }): [number, Heartbeat] => {
      const machine = Number(key.slice(key.lastIndexOf('/') + 1))
      if (machine === this.#me) return [machine, { synced: ours, modified, sinceMs: nowMs }]
      const before = this.#heartbeats.get(machine)
      const synced: LogPoint = JSON.parse(value.toString())
      const sinceMs = isClose && before?.modified === modified ? before.sinceMs : nowMs
      return [machine, { synced, modified, sinceMs }]
    })
    this.#heartbeats = new Map(heartbeats)
    this.#receivedMs = nowMs
    return isClose
  }

  /** True if this machine is responsible for compaction. */
  get shouldCompact(): boolean {
    return Math.min(...this.#live().map(([machine]) => machine)) === this.#me
  }

  /** The revision before which no machine needs etcd's history. 0 means that all of it is needed. */
  get neededFrom(): number {
    const synced = [...this.#heartbeats.values()]
      .map((heartbeat) => heartbeat.synced.revision)
      .toSorted((one, other) => other - one)
    const ofHalf = synced[Math.ceil(synced.length / 2) - 1] ?? 0
    return Math.min(ofHalf, ...this.#live().map(([, heartbeat]) => heartbeat.synced.revision))
  }

  #live(): (readonly [number, Heartbeat])[] {
    return [...this.#heartbeats].filter(([, { sinceMs }]) => this.#receivedMs - sinceMs <= liveMsMax)
  }
}
