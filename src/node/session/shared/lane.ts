/**
 * Shared transactions: single statements of several clients, which would wait at this node anyway, run in *one* transaction of one backend: one
 * capture, one record in the journal, one COMMIT, one apply at the other nodes.
 *
 * Nobody can tell. A client that sends one statement outside a transaction block has no say in when it is committed; what runs here can't ask about
 * its session or transaction (statement/shareable.ts, tables.ts), sees what those before it have changed, and is answered when all are committed.
 *
 * Contract
 * 1. Only statements of sessions with the same roles and settings meet: they share a *lane*, which runs one transaction at a time. Who comes meanwhile
 *    waits, and goes along with the next one. Who is alone does not wait.
 * 2. Where one fails, has to wait for a row, or keeps losing to other nodes, all are taken back, and each runs by itself.
 * 3. What takes long holds nobody up for longer than {@link Pace.slowMs}: the next ones begin without waiting for it.
 *
 * @module
 */
import type { Core } from '../core.ts'
import type { Settings } from '../known-settings.ts'
import type { SharedTarget } from '../../statement/contract.ts'
import type { Member } from './member.ts'
import { Pace } from './pace.ts'
import { SharedTransaction } from './run.ts'
import type { SharedTables } from './tables.ts'

/** Statements of one transaction. */
const membersMax = 64
/** Transactions that take the careful way behind a conflict: rows that are hot stay so for a while. */
const carefulRuns = 16

/** What became of a statement; `cancelled`: nothing has happened, and its client has asked for that. */
export type Shared = 'answered' | 'alone' | 'cancelled'

interface Waiting {
  readonly member: Member
  cancelled: boolean
  readonly resolve: (result: Shared) => void
  readonly reject: (error: unknown) => void
}

export class Lanes {
  readonly #lanes = new Map<string, Lane>()
  readonly #tables: SharedTables

  constructor(tables: SharedTables) {
    this.#tables = tables
  }

  /** Whether these tables may be written together with others. */
  allow(targets: readonly SharedTarget[]): boolean {
    return this.#tables.allow(targets)
  }

  /** Resolves when the statement is committed, its answer ready to be told; or when it has to run alone. @param settings of its session */
  join(member: Member, { word, context }: Settings): Promise<Shared> {
    const key = `${word} ${context}`
    let lane = this.#lanes.get(key)
    if (lane === undefined) {
      lane = new Lane(context, () => this.#lanes.delete(key))
      this.#lanes.set(key, lane)
    }
    const joined = lane
    member.core.onCancel = () => joined.cancel(member)
    return joined.join(member).finally(() => {
      member.core.onCancel = undefined
    })
  }
}

/** A transaction under way. */
interface Group {
  readonly members: readonly Waiting[]
  /** Whose backend runs it. */
  readonly leader: Waiting
}

class Lane {
  readonly #context: string
  readonly #onEmpty: () => void
  #waiting: Waiting[] = []
  readonly #groups = new Set<Group>()
  readonly #pace = new Pace()
  /** Who comes waits for the transaction that is under way. */
  #busy = false
  /** Who ran the last one: his backend is warm. */
  #last: Core | undefined
  #careful = 0
  #timer: NodeJS.Timeout | undefined

  constructor(context: string, onEmpty: () => void) {
    this.#context = context
    this.#onEmpty = onEmpty
  }

  join(member: Member): Promise<Shared> {
    return new Promise((resolve, reject) => {
      this.#waiting.push({ member, cancelled: false, resolve, reject })
      if (!this.#busy) this.#next()
    })
  }

  /** The client does not want it any more. What runs is interrupted; the others of its transaction run by themselves then. */
  cancel(member: Member): void {
    const waiting = this.#waiting.find((other) => other.member === member)
    if (waiting !== undefined) {
      this.#waiting = this.#waiting.filter((other) => other !== waiting)
      waiting.resolve('cancelled')
      return
    }
    for (const { members, leader } of this.#groups) {
      const running = members.find((other) => other.member === member)
      if (running === undefined) continue
      running.cancelled = true
      const { core } = leader.member
      if (core.state !== 'submitted' && core.channel.busy) void core.brute.passCancel()
    }
  }

  /** Begins the next transaction, now or when all are there who are likely to come. */
  #next(): void {
    if (this.#busy || this.#waiting.length === 0) return
    const waitMs = this.#waiting.length >= membersMax ? 0 : this.#pace.waitMs(this.#waiting.length)
    if (waitMs > 0) {
      this.#timer ??= setTimeout(() => {
        this.#timer = undefined
        this.#pace.giveUp()
        this.#next()
      }, waitMs)
      return
    }
    clearTimeout(this.#timer)
    this.#timer = undefined
    this.#begin(this.#waiting.splice(0, membersMax))
  }

  #begin(members: readonly Waiting[]): void {
    const leader = members.find(({ member }) => member.core === this.#last) ?? members[0]
    if (leader === undefined) return
    const { core } = leader.member
    const group = { members, leader }
    this.#last = core
    this.#groups.add(group)
    this.#busy = true
    let holds = true
    const letOn = (): void => {
      if (!holds) return
      holds = false
      this.#busy = false
      this.#next()
    }
    const startedMs = performance.now()
    const timer = setTimeout(() => {
      // Behind that it waits for no row and no statement, only for its turn.
      if (core.state !== 'submitted') letOn()
    }, this.#pace.slowMs)
    void this.#run(group).then(() => {
      clearTimeout(timer)
      this.#groups.delete(group)
      this.#pace.ran(
        members.map((waiting) => waiting.member.core),
        performance.now() - startedMs,
      )
      letOn()
      if (this.#groups.size === 0 && this.#waiting.length === 0) this.#onEmpty()
    })
  }

  async #run({ members, leader }: Group): Promise<void> {
    const { core } = leader.member
    const transaction = new SharedTransaction(
      core,
      members.map(({ member }) => member),
      this.#context,
    )
    try {
      const { answered, conflicts } = await transaction.run(this.#careful === 0)
      // Another client's cancel must not hit what the leader runs next.
      if (core.brute.passing) await core.brute.passing
      this.#careful = conflicts > 0 ? carefulRuns : Math.max(0, this.#careful - 1)
      for (const { resolve, cancelled } of members) resolve(answered ? 'answered' : cancelled ? 'cancelled' : 'alone')
    } catch (thrown) {
      // The leader's session ends. Nothing of the others was submitted, or nobody knows what became of it.
      const unknown = core.state === 'submitted'
      for (const waiting of members) {
        if (unknown || waiting === leader) waiting.reject(thrown)
        else waiting.resolve('alone')
      }
    }
  }
}
