/**
 * Cluster-wide process IDs (ADR 69). The nodes of one machine share the operating system's process IDs, so only machines need distinct ranges. On the
 * first machine, and so in every single-machine cluster, the two kinds of ID are equal.
 *
 * @module
 */

/** Linux's PID_MAX_LIMIT. */
export const pidsPerMachine = 2 ** 22
/** A process ID is a positive int32. Machines whose numbers are this far apart would share a range. */
const ranges = 2 ** 31 / pidsPerMachine

/** Returns the number to add to a machine's own process IDs. Machines are numbered from 1. */
export const pidOffsetOf = (machine: number): number => ((machine - 1) % ranges) * pidsPerMachine

/** The number of IDs that a process can have: its own, and one in each of the ranges that are assigned last. */
export const choicesMax = ranges / 2 + 1

/** The ID of a session that has read it, which is therefore fixed. */
export interface KeptId {
  readonly pid: number
  /** The `backend_start` of its first backend, if it has moved. */
  readonly startedAt?: string | undefined
}

/**
 * Converts between the server's process IDs and those that clients see. A session keeps its ID when it moves to another backend (ADR 52).
 * If the operating system gives that number to a new process, the process gets a substitute.
 */
export class ProcessIds {
  readonly offset: number
  readonly #kept = new Map<number, KeptId>()
  readonly #backends = new Map<number, number>()
  /** By node, the IDs that its sessions have in place of their backends'. */
  readonly elsewhere = new Map<number, ReadonlySet<number>>()

  constructor(offset: number) {
    this.offset = offset
  }

  /** The IDs that this node's sessions have in place of their backends'. */
  get foreign(): number[] {
    return [...this.#kept].flatMap(([local, { pid }]) => (pid === local + this.offset ? [] : pid))
  }

  /** @param skipped the number of choices that have turned out to be in use */
  clusterPid(local: number, skipped = 0): number {
    const kept = this.#kept.get(local)
    if (kept) return kept.pid
    for (let choice = skipped; ; choice++) {
      const pid = (local + this.offset) ^ (choice === 0 ? 0 : (ranges / 2 + choice - 1) * pidsPerMachine)
      const isTaken = this.#backends.has(pid) || this.elsewhere.values().some((pids) => pids.has(pid))
      if (!isTaken || choice >= choicesMax - 1) return pid
    }
  }

  /** Returns undefined if no process of this machine can have the ID. */
  localPid(pid: number): number | undefined {
    const local = this.#backends.get(pid) ?? pid % pidsPerMachine
    return this.clusterPid(local) === pid ? local : undefined
  }

  startOf(local: number): string | undefined {
    return this.#kept.get(local)?.startedAt
  }

  keep(local: number, id: KeptId): void {
    this.release(local)
    this.#kept.set(local, id)
    this.#backends.set(id.pid, local)
  }

  release(local: number): void {
    const pid = this.#kept.get(local)?.pid
    this.#kept.delete(local)
    if (pid !== undefined && this.#backends.get(pid) === local) this.#backends.delete(pid)
  }
}
